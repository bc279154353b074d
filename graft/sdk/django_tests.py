"""A warning for a Django test that starts a flow whose tasks would run elsewhere, on the real database."""

from __future__ import annotations

import sys
import warnings
from functools import cache


def warn_if_test_database_is_active(*, is_app: bool) -> None:
    """Warn once if Django has switched this process to a test database. This imports nothing."""
    if _is_test_database_active():
        _warn_once(is_app)


def _is_test_database_active() -> bool:
    # Django's test runner and pytest-django both save the settings here, and then rename the databases.
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    if not hasattr(state, "saved_data"):
        return False
    for database in sys.modules["django.conf"].settings.DATABASES.values():
        name = str(database.get("NAME", ""))
        if name == str(database.get("TEST", {}).get("NAME")) or name.startswith(("test_", "file:memorydb_")):
            return True
    return False


@cache
def _warn_once(is_app: bool) -> None:
    remedy = "Start it" if is_app else "Declare the flow with `@app.flow` of a `graft.django.App`, and test it"
    message = (
        "Django's test database is active, but this flow's tasks run in another process, which uses the real database. "
        f"{remedy} inside `with app.testing():`"
    )
    warnings.warn(message, RuntimeWarning, stacklevel=1)
