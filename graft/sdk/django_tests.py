"""The refusal of a Django test's start of a flow whose tasks would run elsewhere, on the real database."""

from __future__ import annotations

import sys

from graft.errors import UsageError


def refuse_start_in_django_test(*, is_app: bool) -> None:
    """Raise UsageError if Django has switched this process to a test database. This imports nothing."""
    if not _is_test_database_active():
        return
    hint = "start it inside `with app.testing():`"
    if not is_app:
        hint = f"declare it with `@app.flow` of a `graft.django.App` and {hint}, or pass a temporary `data=`"
    raise UsageError(
        "Django's test database is active, but this flow's tasks would run in another process, on the real database",
        hint=hint,
    )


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
