"""The parts of an app that its real tasks need, in a simulation and in `play`."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from graft.errors import UsageError
from graft.plan.sim_settings import Simulation
from graft.programs.start_up import (
    DJANGO_SETTINGS_VARIABLE,
    Lifespan,
    import_urlconf,
    names_django_project,
    set_up_django,
)
from graft.usercode.active_simulations import lifespans

if TYPE_CHECKING:
    from graft.worker.python.invocation import AroundStep

Hold = Callable[[AbstractAsyncContextManager[object]], AbstractContextManager[object]]
"""A function that holds an async context manager open on the event loop of the tasks."""


class SimulatedApp(Protocol):
    """A `graft.App`, as the simulator sees it."""

    @property
    def flows(self) -> Mapping[str, object]: ...
    def _simulated_wrappers(self, *, is_played: bool) -> AbstractContextManager[Sequence[AroundStep]]: ...


def load_django_project() -> None:
    """Set up the Django project that the environment names, if any, confined like an import. Raises `UsageError`."""
    if not names_django_project():
        return
    from graft.sim.full.imports import importing

    if not ("django.apps" in sys.modules and sys.modules["django.apps"].apps.ready):
        _set_up_confined()
    with _without_workers("the URLconf"):
        import_urlconf(importing)


def _set_up_confined() -> None:
    from graft.sim.full.imports import importing

    directory = os.getcwd()
    if directory not in sys.path:
        sys.path.insert(0, directory)
    with importing(os.environ[DJANGO_SETTINGS_VARIABLE]) as view:
        set_up_django()
    if view is not None:
        _relocate_sqlite(Path(directory))


def _relocate_sqlite(directory: Path) -> None:
    """Make paths such as Django's default, `BASE_DIR / "db.sqlite3"`, relative, so they lead to each run's copy."""
    for database in sys.modules["django.conf"].settings.DATABASES.values():
        path = Path(database.get("NAME") or "")
        if path.is_relative_to(directory):
            database["NAME"] = str(path.relative_to(directory))


def load_app(simulation: Simulation) -> SimulatedApp | None:
    """Import the app of a flow that was loaded by name, if it has one. Raises `UsageError`."""
    from graft.sim.full.imports import import_object

    if not simulation.app_module:
        return None
    import_object(f"{simulation.app_module}:__dict__", Path(simulation.base))
    app = find_app(simulation)
    if app is None:
        raise UsageError(f"the module {simulation.app_module} has no variable for the app {simulation.app}")
    return app


def find_app(simulation: Simulation) -> SimulatedApp | None:
    """Return the app that `load_app` has imported, or None."""
    from graft.programs.app_objects import as_app

    module = sys.modules.get(simulation.app_module)
    for value in () if module is None else list(vars(module).values()):
        # Only types are inspected, because `isinstance` would evaluate a lazy object.
        app = as_app(value)
        if hasattr(type(app), "_simulated_wrappers") and app.name == simulation.app:
            found: SimulatedApp = app
            return found
    return None


def enter_lifespan(stack: ExitStack, target: str, lifespan: Lifespan, hold: Hold) -> None:
    """Enter a context manager until `stack` is closed. If it enters an app, no worker starts."""
    manager = hold(lifespan) if isinstance(lifespan, AbstractAsyncContextManager) else lifespan
    with _without_workers(target):
        manager.__enter__()
    # As in a worker, it exits normally, since its cleanup may not be in a `finally` block.
    stack.callback(_without_workers(target)(partial(manager.__exit__, None, None, None)))


@contextmanager
def _without_workers(target: str) -> Iterator[None]:
    lifespans.append(target)
    try:
        yield
    finally:
        lifespans.remove(target)
