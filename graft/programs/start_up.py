"""The start-up of an app's process, which `graft worker` and simulations share: Django's set-up, and the lifespan."""

from __future__ import annotations

import importlib.util
import inspect
import logging
import os
import sys
import traceback
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from typing import Final

from graft.errors import UsageError

DJANGO_SETTINGS_VARIABLE: Final = "DJANGO_SETTINGS_MODULE"
URLCONF_SETTING: Final = "GRAFT_IMPORT_URLCONF"
BROKEN_URLCONF: Final = (
    "warning: %s. Tasks run without the signal receivers and other declarations that it would have loaded. "
    f"If they need none, set `{URLCONF_SETTING} = False` in Django's settings."
)

Lifespan = AbstractContextManager[object] | AbstractAsyncContextManager[object]

_broken_urlconfs: Final[set[str]] = set()


def names_django_project() -> bool:
    """Return whether the environment names a Django project, which `set_up_django` loads."""
    return bool(os.environ.get(DJANGO_SETTINGS_VARIABLE)) and importlib.util.find_spec("django") is not None


def set_up_django() -> None:
    """Load the Django project that the environment names, as `manage.py` does before it imports a command.

    A module of flows cannot do this itself, because the project's `ready` methods and signal handlers may import it.
    """
    if not names_django_project():
        return
    settings = os.environ[DJANGO_SETTINGS_VARIABLE]
    try:
        if not importlib.import_module("django.apps").apps.ready:
            importlib.import_module("django").setup()
    except (Exception, SystemExit) as error:
        raise import_error(f"the Django project {settings} ({DJANGO_SETTINGS_VARIABLE})", error) from None


def import_urlconf(confine: Callable[[str], AbstractContextManager[object]] = nullcontext) -> None:
    """Import the URLconf inside `confine`, if Django is set up. A failure is only a warning, and is not retried.

    Requests, management commands, Django's test runner and Celery's workers all load it, so projects rely on the
    signal receivers that their views import. Raises UsageError if the setting to opt out is invalid.
    """
    registry = getattr(sys.modules.get("django.apps"), "apps", None)
    if registry is None or not registry.ready:
        return
    settings = sys.modules["django.conf"].settings
    is_enabled = getattr(settings, URLCONF_SETTING, True)
    if not isinstance(is_enabled, bool):
        raise UsageError(f"the Django setting {URLCONF_SETTING} must be True or False, not {is_enabled!r:.80}")
    name = getattr(settings, "ROOT_URLCONF", None)
    if not (is_enabled and name and isinstance(name, str)) or name in _broken_urlconfs:
        return
    if name in sys.modules and confine is not nullcontext:
        return  # Confinement is expensive, and a simulation calls this for each run.
    try:
        with confine(name):
            importlib.import_module(name)
    except (Exception, SystemExit) as error:
        _broken_urlconfs.add(name)
        problem = import_error(f"the URLconf {name}", error)
        detail = f"{problem.message} ({problem.hint})" if problem.hint else problem.message
        logging.getLogger("graft.app").warning(BROKEN_URLCONF, detail)


def import_error(module: str, error: BaseException) -> UsageError:
    """Return the error for a module of the user's that has raised while it was imported."""
    from graft_dsl.python.builder import needs_django_setup

    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.name == "<module>"]
    hint = f"raised by {frames[-1].filename}:{frames[-1].lineno}" if frames else None
    if needs_django_setup(error) and not names_django_project():
        hint = f"set {DJANGO_SETTINGS_VARIABLE} to the value in manage.py, and Graft sets up Django first"
    return UsageError(f"could not import {module}: {type(error).__name__}: {error}", hint=hint)


def make_lifespan(target: str, value: object, app: object) -> Lifespan:
    """Return a context manager, given one or a function that returns one. A required parameter gets the app."""
    # The context managers of `contextlib` are callable too, as decorators.
    if not _is_context_manager(value) and callable(value):
        try:
            inspect.signature(value).bind()
        except TypeError:
            value = value(app)
        else:
            value = value()
    if not isinstance(value, (AbstractContextManager, AbstractAsyncContextManager)):
        if inspect.iscoroutine(value):
            value.close()
        hint = "decorate a function that yields once with `contextlib.contextmanager` or `asynccontextmanager`"
        raise UsageError(f"{target} is not a context manager, and does not return one", hint=hint)
    return value


def _is_context_manager(value: object) -> bool:
    return isinstance(value, (AbstractContextManager, AbstractAsyncContextManager))
