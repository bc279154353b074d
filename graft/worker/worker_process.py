"""The relation between a worker and the process in which it runs Python code.

A worker host, or `graft run`, owns its process: it loads code from the flow's directory, and patches the interpreter to
isolate steps. The worker of an app only borrows one (`graft.guest.process`). The rest of a worker is the same for both.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import cached_property
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from graft.async_flows.templates import AppCode
    from graft.ids import KeyParts
    from graft.plan import Node
    from graft.plan.actions import PythonAction
    from graft.usercode import PythonFunction
    from graft.worker.assignment import Outcome
    from graft.worker.attempt import RunningAttempt
    from graft.worker.python.flow_host import FlowHost

Resolver = Callable[[str], "PythonFunction"]
"""Returns the function that a target names. It raises TargetProblem, or any exception from an import."""


class WorkerProcess(Protocol):
    """The operations of a worker that depend on whose process it runs in."""

    @property
    def app_code(self) -> AppCode | None:
        """The functions of the app whose process this is, or None if the worker owns it."""

    async def admit(self, attempt: RunningAttempt) -> None:
        """Prepare an attempt of any kind, before its timeout starts. Raises StepFailure."""

    def resolver(self, base: Path) -> Resolver:
        """Return the lookup of targets for a flow in the directory `base`."""

    def load_function(self, attempt: RunningAttempt, action: PythonAction) -> PythonFunction:
        """Return the function of a Python step, and make that the current step. Raises StepFailure."""

    def run_python(self, attempt: RunningAttempt, action: PythonAction) -> Awaitable[Any]:
        """Run a Python step, as its handler."""

    def adopt_flow(self, host: FlowHost) -> None:
        """Prepare a new coroutine of an async flow, before any of its code runs."""

    def cache_key_parts(self, node: Node) -> KeyParts:
        """Return the parts to add to the cache key of a node."""

    async def report(self, attempt: RunningAttempt, outcome: Outcome) -> None:
        """Take note of the outcome with which an attempt is about to settle."""


class OwnedProcess:
    """A process that exists to run steps. It imports the Python handler lazily, since many flows do not need it."""

    app_code = None

    @cached_property
    def _functions(self) -> ModuleType:
        from graft.worker.kinds import functions

        return functions

    async def admit(self, attempt: RunningAttempt) -> None:
        pass

    def resolver(self, base: Path) -> Resolver:
        from graft.usercode import resolve

        return lambda target: resolve(target, base)

    def load_function(self, attempt: RunningAttempt, action: PythonAction) -> PythonFunction:
        function: PythonFunction = self._functions.load_function(attempt, action)
        return function

    def run_python(self, attempt: RunningAttempt, action: PythonAction) -> Awaitable[Any]:
        running: Awaitable[Any] = self._functions.run_python(attempt, action)
        return running

    def adopt_flow(self, host: FlowHost) -> None:
        from graft.worker.python.library_hooks import hook_libraries

        hook_libraries()

    def cache_key_parts(self, node: Node) -> KeyParts:
        return ()

    async def report(self, attempt: RunningAttempt, outcome: Outcome) -> None:
        pass
