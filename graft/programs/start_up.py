"""The start-up of an app's process, which `graft worker` and simulations share: Django's set-up, and the lifespan."""

from __future__ import annotations

import gc
import importlib.util
import inspect
import logging
import os
import sys
import traceback
import weakref
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, nullcontext
from typing import Any, Final

from graft.errors import UsageError
from graft.utilities.type_hints import signature

DJANGO_SETTINGS_VARIABLE: Final = "DJANGO_SETTINGS_MODULE"
URLCONF_SETTING: Final = "GRAFT_IMPORT_URLCONF"
BROKEN_URLCONF: Final = (
    "warning: %s. Tasks run without the signal receivers and other declarations that it would have loaded. "
    f"If they need none, set `{URLCONF_SETTING} = False` in Django's settings."
)
NEW_RECEIVERS: Final = (
    "warning: importing the URLconf %s has connected signal receivers in this worker: %s. Tasks trigger them too. "
    f"If they must not, set `{URLCONF_SETTING} = False` in Django's settings. Set it to True to hide this warning."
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


def import_urlconf(
    confine: Callable[[str], AbstractContextManager[object]] = nullcontext, *, names_receivers: bool = False
) -> None:
    """Import the URLconf inside `confine`, if Django is set up. A failure is only a warning, and is not retried.

    Requests, management commands, Django's test runner and Celery's workers all load it, so projects rely on the
    signal receivers that their views import. Others rely on workers not having them, so `names_receivers` warns about
    the new ones, unless the project has chosen with the setting. Raises UsageError if that setting is invalid.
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
    should_warn = names_receivers and name not in sys.modules and not hasattr(settings, URLCONF_SETTING)
    try:
        with _warning_about_receivers(name) if should_warn else nullcontext(), confine(name):
            importlib.import_module(name)
    except (Exception, SystemExit) as error:
        _broken_urlconfs.add(name)
        problem = import_error(f"the URLconf {name}", error)
        detail = f"{problem.message} ({problem.hint})" if problem.hint else problem.message
        logging.getLogger("graft.app").warning(BROKEN_URLCONF, detail)


@contextmanager
def _warning_about_receivers(urlconf: str) -> Iterator[None]:
    before = _connected_receivers()
    yield
    if names := {f"`{name}`" for key, name in _connected_receivers().items() if key not in before}:
        logging.getLogger("graft.app").warning(NEW_RECEIVERS, urlconf, ", ".join(sorted(names)))


def _connected_receivers() -> dict[tuple[int, object], str]:
    """Return the name of each receiver that is not Django's own, by a key that identifies its connection."""
    signal_class = importlib.import_module("django.dispatch").Signal
    only_in_tests = importlib.import_module("django.core.signals").setting_changed
    names = {}
    # Django has no list of its signals. Only types are inspected, because `isinstance` would evaluate a lazy object.
    for signal in [value for value in gc.get_objects() if issubclass(type(value), signal_class)]:
        for key, reference, *_ in () if signal is only_in_tests else signal.receivers:
            receiver = reference() if isinstance(reference, weakref.ref) else reference
            named: Any = receiver if hasattr(receiver, "__qualname__") else type(receiver)
            name = f"{getattr(named, '__module__', '')}.{named.__qualname__}"
            if receiver is not None and not name.startswith("django."):
                names[id(signal), key] = name
    return names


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
            signature(value).bind()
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
