"""The code that precedes all real tasks: Django's set-up, the import of the app, `[sim] migrate` and `lifespan`.

The two hooks run once in each process, confined like an import, so what they write is part of every run. Entering the
lifespan for each run would break those that close a module's client or pool, which often cannot be opened again.
A process may copy the result of `migrate` from another one instead: see `migrations`.

A test runner's own process does not confine imports. There, the hooks run in the sandbox of each run instead.
"""

from __future__ import annotations

import gc
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, redirect_stdout
from functools import partial
from inspect import isasyncgen, isawaitable, isgenerator
from io import StringIO
from multiprocessing import parent_process
from multiprocessing.util import Finalize
from pathlib import Path
from traceback import walk_tb
from typing import Final

from graft.errors import UsageError
from graft.plan.sim_settings import Simulation
from graft.programs.start_up import make_lifespan
from graft.sim.apps import enter_lifespan, load_app, load_django_project
from graft.sim.flow.cluster import EPOCH_MS
from graft.sim.flow.start_up_clock import is_start_up_clock_real, virtual_clock_readers
from graft.sim.full.asyncio_loop import virtual_loop
from graft.sim.full.imports import import_callable, import_object, importing, shutdown
from graft.sim.full.migrations import migrate_once
from graft.sim.full.protection import SERVICES_HINT, Refusals, scratch_root
from graft.sim.full.sandbox import current_sandbox, project_modules
from graft.sim.full.scratch import ScratchView
from graft.sim.full.sources import StartUpSources
from graft.sim.full.user_frames import is_user_frame
from graft.sim.in_process.nondeterminism import imported_sources, reading_in_tasks, task_sources
from graft.sim.patches import patched
from graft.sim.rng import stream
from graft.utilities.exception_groups import unwrap_group
from graft.worker.python.invocation import AroundStep

Confine = Callable[[str], AbstractContextManager[None]]

_started: Final[dict[tuple[str, str], ScratchView | None]] = {}  # `StartUp.view`, by the targets of the two hooks


class StartUp:
    """The start-up code of a flow, as one run uses it. Raises `UsageError` if it cannot be imported.

    Attributes:
        wrappers: The `around_step` functions of the flow's app.
        view: The directory with the files that the hooks have written for all runs, if they have run.
    """

    def __init__(self, simulation: Simulation) -> None:
        settings = simulation.environment
        base = Path(simulation.base)
        load_django_project()
        self._settings = settings
        self._may_start_programs = simulation.runs_all
        self._base = base.resolve()
        self._app = load_app(simulation)
        self._migrate = import_callable(settings.migrate, base) if settings.migrate else None
        self._lifespan = import_object(settings.lifespan, base) if settings.lifespan else None
        self.has_lifespan = bool(settings.lifespan)
        self.view: ScratchView | None = None
        self.wrappers: Sequence[AroundStep] = ()

    def start_process(self) -> None:
        """Run the hooks, unless they have already run or belong to each run. Raises `UsageError`."""
        key = (self._settings.migrate, self._settings.lifespan)
        if any(key) and key not in _started and scratch_root() is not None:
            stack = ExitStack()
            shutdown.callback(self._stop_process, stack)
            if parent_process() is not None:  # This is a worker of `--jobs`, which skips `atexit`.
                Finalize(None, shutdown.close, exitpriority=0)
            if target := self._settings.migrate:
                self.view = migrate_once(target, self._base, partial(self._run_migrate, self._like_import))
            self._enter_lifespan(stack, self._like_import)
            _started[key] = self.view
        self.view = _started.get(key)
        if self._app is not None:  # The lifespan may have added wrappers.
            with self._app._simulated_wrappers(is_played=False) as wrappers:
                self.wrappers = wrappers

    def start_run(self, cleanup: ExitStack, confine: Confine) -> None:
        """Run the hooks for one run, if they could not run for the whole process."""
        if scratch_root() is None:
            self._run_migrate(confine)
            self._enter_lifespan(cleanup, confine)

    def _run_migrate(self, confine: Confine) -> None:
        if self._migrate is not None:
            with confine(self._settings.migrate):
                result = self._migrate()
                if isawaitable(result):
                    virtual_loop().enter(current_sandbox()).complete(result)
                elif isgenerator(result) or isasyncgen(result):
                    raise TypeError("`migrate` must not yield")

    def _enter_lifespan(self, cleanup: ExitStack, confine: Confine) -> None:
        if target := self._settings.lifespan:
            with confine(target):
                lifespan = make_lifespan(target, self._lifespan, self._app)
                enter_lifespan(cleanup, target, lifespan, virtual_loop().enter(current_sandbox()).hold)

    def _stop_process(self, stack: ExitStack) -> None:
        _started.clear()
        if self.has_lifespan:
            with self._like_import(self._settings.lifespan):
                stack.close()

    @contextmanager
    def _like_import(self, target: str) -> Iterator[None]:
        refusals = Refusals()
        clock = nullcontext() if is_start_up_clock_real() else self._virtual_time(target)
        with redirect_stdout(StringIO()), importing(target) as self.view:
            sandbox = current_sandbox()
            sandbox.may_start_programs = self._may_start_programs
            try:
                with clock:
                    yield
            except Exception as error:
                raise hook_error(target, error, refusals) from error
        if sandbox.open_connections():
            gc.collect()  # `with sqlite3.connect(…)` does not close its connection.
        if sandbox.open_connections():
            raise UsageError(
                f"`{target}` keeps a SQLite connection open, but each run has its own copy of the database",
                hint="open the connection in [sim] setup, which runs before each run and may be a context manager",
            )

    @contextmanager
    def _virtual_time(self, target: str) -> Iterator[None]:
        """Give a hook the clock of the tasks, to which its rows would otherwise seem weeks old, or not yet created.

        The threads that it starts keep the real clock, because they keep running between runs.
        """
        imported = imported_sources(project_modules(self._base))
        sources = StartUpSources(EPOCH_MS / 1000, stream(0, "start-up", target))
        token = task_sources.set(sources)
        try:
            with reading_in_tasks(), patched(imported):
                yield
        finally:
            task_sources.reset(token)
        if sources.is_clock_read:
            virtual_clock_readers.add(target)


def hook_error(target: str, error: Exception, refusals: Refusals) -> UsageError:
    """Return the error for a function of `[sim]` that has raised."""
    cause = unwrap_group(error)
    failure = f"`{target}` failed{_user_line(cause)}"
    if refusal := refusals.describe():
        return UsageError(f"{failure}: {refusal}", hint=SERVICES_HINT)
    if isinstance(cause, UsageError):
        return UsageError(f"{failure}: {cause.message}", hint=cause.hint)
    return UsageError(f"{failure}: {type(cause).__name__}: {cause}")


def _user_line(error: BaseException) -> str:
    """Return ` at FILE:LINE` for the innermost line of the user's code that an error has passed through, or ""."""
    for frame, line in reversed(list(walk_tb(error.__traceback__))):
        if is_user_frame(frame):
            return f" at {os.path.basename(frame.f_code.co_filename)}:{line}"
    return ""
