"""Checks of a project's settings, mostly of those that the outbox needs.

On SQLite, the relay deletes rows while the project's transactions run. By default, one of those takes the write lock
only when it first writes, and if it has read by then, SQLite fails it at once instead of letting it wait.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.db import DEFAULT_DB_ALIAS, connections
from django.urls import get_resolver

_LOCKING_MODES: Final = ("IMMEDIATE", "EXCLUSIVE")

_declared_outboxes: Final[set[str | None]] = set()  # the alias of each imported app's outbox, if it has one


def missing_set_up() -> list[str]:
    """Return what the settings lack for an outbox in the default database, as instructions. This does not connect."""
    steps = []
    if connections[DEFAULT_DB_ALIAS].vendor not in ("postgresql", "sqlite"):
        steps.append("name a PostgreSQL or SQLite database with `outbox=ALIAS`")
    if sqlite_warning(DEFAULT_DB_ALIAS) is not None:
        steps.append('add "OPTIONS": {"transaction_mode": "IMMEDIATE"} to DATABASES["default"]')
    if not apps.is_installed("graft.django"):
        steps.append('add "graft.django" to INSTALLED_APPS')
    return steps


def declare_outbox(alias: str | None) -> None:
    """Record an app's choice, and register the check even if `graft.django` is not installed."""
    _declared_outboxes.add(alias)
    checks.register(check_outboxes)


def check_outboxes(**options: Any) -> list[checks.CheckMessage]:
    """Return a warning for each outbox whose relay would make the project's transactions fail."""
    if getattr(settings, "ROOT_URLCONF", None):
        # This usually imports the apps. Django's own checks do it too, but run in any order.
        _ = get_resolver().urlconf_module
    aliases = {alias for alias in _declared_outboxes if alias is not None}
    # The project has installed the outbox's table, but the app that names its database may not have been imported.
    if not _declared_outboxes and all(map(sqlite_warning, connections)):
        aliases = {DEFAULT_DB_ALIAS}
    return [warning for alias in sorted(aliases) if (warning := sqlite_warning(alias)) is not None]


def time_zone_warnings(flow: str, schedules: Any) -> Iterator[str]:
    """Yield a warning for each declared cron whose times would differ in the project's zone, which it ignores."""
    if not (isinstance(schedules, (list, tuple)) and settings.configured and settings.is_overridden("TIME_ZONE")):
        return
    if settings.TIME_ZONE in (None, "UTC", "Etc/UTC"):
        return
    for keys in schedules:
        cron = str(keys.get("cron", "@hourly")) if isinstance(keys, Mapping) and "tz" not in keys else "@hourly"
        if cron != "@hourly" and cron.split()[1:] != ["*"] * 4:
            yield (
                f"the schedule `{cron}` of {flow} is in UTC, although TIME_ZONE is {settings.TIME_ZONE!r}: "
                'add "tz": settings.TIME_ZONE to it, or "tz": "UTC"'
            )


def sqlite_warning(alias: str) -> checks.CheckMessage | None:
    """Return the warning for an outbox in a database, or None if that suits the relay. This does not connect."""
    if alias not in connections or connections[alias].vendor != "sqlite":
        return None
    if str(connections[alias].settings_dict["OPTIONS"].get("transaction_mode")).upper() in _LOCKING_MODES:
        return None
    return checks.Warning(
        f"Graft's outbox is in the SQLite database {alias!r}, whose transactions can fail with "
        '"database is locked" while a worker relays it.',
        hint=f'Add "OPTIONS": {{"transaction_mode": "IMMEDIATE"}} to DATABASES[{alias!r}], so that they wait instead.',
        id="graft.W001",
    )
