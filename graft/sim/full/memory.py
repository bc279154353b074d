"""The loss of what tasks keep in the variables of modules.

A simulated crash is an exception, so the process keeps its memory. A real crash loses it, and can happen between any
two steps. Reverting each task's changes when it ends covers all those crashes in one run. Reverting to the state at
import would also remove what `setup`, the lifespan and the flow have set, although a new process would set that again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from graft.plan.sim_settings import Simulation
from graft.sim.full.sandbox import project_modules
from graft.sim.full.snapshots import Snapshot
from graft.sim.in_process.nondeterminism import ModuleState


class TaskMemory:
    """The module variables of one run's tasks. Those of fakes stand for other systems, and are left alone.

    Args:
        simulation: The settings, which name the fakes.
        capture: Returns the state outside the process, which must survive.
        is_lost: Whether to revert the changes, or only to note them.

    Attributes:
        changed: The names of the variables that tasks have changed.
    """

    def __init__(self, simulation: Simulation, capture: Callable[[], Snapshot], *, is_lost: bool) -> None:
        settings = simulation.environment
        targets = [settings.setup, settings.snapshot]
        targets += (route.model or route.app for route in settings.routes)
        targets += (mock.model for mock in simulation.mocks.values() if mock.model)
        self._fakes = {target.rpartition(":")[0] for target in targets}
        self._base = Path(simulation.base).resolve()
        self._capture = capture
        self._is_lost = is_lost
        self._running = 0
        self._before = ModuleState()
        self.changed = set[str]()

    @contextmanager
    def watch(self) -> Iterator[None]:
        """Watch a call. Calls that overlap count as one, because no running task outlives its memory."""
        if not self._running:
            self._before = self._save()
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1
            if not self._running and (names := self._before.changed()):
                self.changed.update(names)
                if self._is_lost:
                    self._revert()

    def _save(self) -> ModuleState:
        modules = {module.__name__: module for module in project_modules(self._base)}
        fakes = ModuleState()
        fakes.add({name: module for name, module in modules.items() if name in self._fakes})
        state = ModuleState()
        state.add({name: module for name, module in modules.items() if name not in self._fakes})
        state.exclude(fakes)
        return state

    def _revert(self) -> None:
        """Revert the changes, unless that shows that a fake keeps its state in one of these variables."""
        after = self._save()
        outside = self._capture()
        self._before.restore()
        if self._capture() != outside:
            after.restore()
