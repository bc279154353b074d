"""The surroundings of real tasks in `play`: the lifespan, the app's `around_step`, and one asyncio loop."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import copy_context
from functools import partial
from pathlib import Path

from graft.plan.sim_settings import Simulation
from graft.programs.start_up import make_lifespan
from graft.sim.apps import SimulatedApp, enter_lifespan, load_app
from graft.worker.python.asyncio_loop import shared_loop
from graft.worker.python.invocation import AroundStep, held_on_loop
from graft.worker.python.loop_calls import AsyncioLoop


class PlayedApp(ExitStack):
    """The app and the lifespan of a played flow, either of which may be absent. They start with its first real task.

    The loop belongs to the process, because a module's pool outlives the test that first uses it.
    """

    def __init__(self, simulation: Simulation, app: SimulatedApp | None) -> None:
        super().__init__()
        self._simulation = simulation
        self._app = app
        self._has_started = False
        self.is_needed = bool(simulation.app or simulation.environment.lifespan)

    def start(self) -> AsyncioLoop:
        """Enter the lifespan unless that was done, and return the loop. Raises `UsageError` or the lifespan's error."""
        from graft.sim.full.imports import import_object

        loop = AsyncioLoop(shared_loop())
        if self._has_started:
            return loop
        self._app = self._app or load_app(self._simulation)
        if target := self._simulation.environment.lifespan:
            lifespan = make_lifespan(target, import_object(target, Path(self._simulation.base)), self._app)
            stack = ExitStack()
            context = copy_context()  # The lifespan's variables must not leak into the test.
            context.run(enter_lifespan, stack, target, lifespan, partial(held_on_loop, loop=loop))
            self.callback(context.run, stack.close)
        self._has_started = True
        return loop

    @contextmanager
    def wrappers(self) -> Iterator[Sequence[AroundStep]]:
        """Yield the `around_step` functions for one step."""
        if self._app is None:
            yield ()
            return
        with self._app._simulated_wrappers(is_played=True) as wrappers:
            yield wrappers
