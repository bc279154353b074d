"""Detection of the tasks that use the user's fakes, such as a patched client that keeps its data in memory.

A call to a fake is no observable effect, so it has no crash point. Finding the calls would take a snapshot after every
line of every task. Instead, a run without faults notes which tasks have used a fake at all, and they become gaps.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any, Final

from graft.sim.flow.coverage import Gap
from graft.sim.full.calls import TaskCall
from graft.sim.full.sandbox import current_call
from graft.sim.in_process.nondeterminism import ModuleState
from graft.sim.patches import Replacement

_HINT: Final = (
    "to test a crash between two calls, replace the fake with a server in [sim.services], a route in [sim.http], "
    "SQLite or files"
)


class FakeObserver:
    """An observer of one run, which adds its findings to `gaps`.

    Args:
        modules: Those whose variables hold the state of fakes.
        snapshot: Returns the user's snapshot, or None if it is not available.
        gaps: The run's gaps.
    """

    def __init__(self, modules: Iterable[ModuleType], snapshot: Callable[[], Any], gaps: set[Gap]) -> None:
        self._modules = {module.__name__: module for module in modules}
        self._snapshot = snapshot
        self._gaps = gaps
        self._running: list[TaskCall] = []
        # The state when the first of the running calls started, and whether any has had an effect since.
        self._variables = ModuleState()
        self._before: Any = None
        self._has_effects = False

    def replacements(self) -> list[Replacement]:
        """Return the patch that notices calls to the mocks of `unittest.mock`."""
        if (library := sys.modules.get("unittest.mock")) is None:
            return []
        original = library.CallableMixin.__call__

        def call_mock(mock: Any, /, *args: Any, **kwargs: Any) -> Any:
            if (call := current_call()) is not None:
                self._report(call)
            return original(mock, *args, **kwargs)

        return [(library.CallableMixin, "__call__", call_mock)]

    @contextmanager
    def watch(self, call: TaskCall) -> Iterator[None]:
        """Report a call that changes the state of a fake. Of overlapping calls, the last to end is reported."""
        # A snapshot would have to wait for the locks of a call that is in progress.
        if not self._running:
            self._variables = ModuleState()
            self._variables.add(self._modules)
            self._before = self._snapshot()
            self._has_effects = False
        self._running.append(call)
        try:
            yield
        finally:
            self._running.remove(call)
        self._has_effects |= bool(call.effects or call.changes or call.has_started_program)
        if self._running:
            return
        # The snapshot may read what an observed effect has changed.
        if self._variables.changed() or (not self._has_effects and self._snapshot() != self._before):
            self._report(call)

    def _report(self, call: TaskCall) -> None:
        text = f"`{call.name}` uses a fake, and was not crashed between its calls to it"
        self._gaps.add(Gap("fake", call.name, text, _HINT))
