"""The relation between a worker and the process in which it runs Python code.

A worker host, or `graft run`, owns its process: it loads code from the flow's directory, and patches the interpreter to
isolate steps. The worker of an app only borrows one (`graft.apps.process`). The rest of a worker is the same for both.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from graft.worker.code_provider import CodeProvider, Resolver
from graft.worker.kinds.handlers import HANDLERS, Handler

if TYPE_CHECKING:
    from graft.async_flows.execution import Execution
    from graft.ids import KeyParts
    from graft.plan import Node
    from graft.plan.actions import PythonAction
    from graft.usercode.functions import PythonFunction
    from graft.worker.assignment import Outcome
    from graft.worker.attempt import RunningAttempt
    from graft.worker.python.current_step import PythonStep


class WorkerProcess(CodeProvider, Protocol):
    """The operations of a worker that depend on whose process it runs in. Only `Worker` calls those defined here."""

    def handlers(self) -> Mapping[type[Any], Handler]:
        """Return the handler for each node kind."""

    async def admit(self, attempt: RunningAttempt) -> None:
        """Prepare an attempt of any kind, before its timeout starts. Raises StepFailure."""

    def load_function(self, attempt: RunningAttempt, action: PythonAction) -> PythonFunction:
        """Return the function of a Python step, and make that the current step. Raises StepFailure."""

    async def report(self, attempt: RunningAttempt, outcome: Outcome) -> None:
        """Take note of the outcome with which an attempt is about to settle."""


class OwnedProcess:
    """A process that exists to run steps. It imports the Python handler lazily, since many flows do not need it."""

    app_code = None

    def handlers(self) -> Mapping[type[Any], Handler]:
        return HANDLERS

    async def admit(self, attempt: RunningAttempt) -> None:
        pass

    def resolver(self, base: Path) -> Resolver:
        from graft.usercode.functions import resolve

        return lambda target: resolve(target, base)

    def load_function(self, attempt: RunningAttempt, action: PythonAction) -> PythonFunction:
        from graft.worker.kinds.functions import load_function

        return load_function(attempt, action)

    def adopt_flow(self, step: PythonStep, execution: Execution) -> None:
        from graft.worker.python.library_hooks import hook_libraries

        hook_libraries()

    def cache_key_parts(self, node: Node) -> KeyParts:
        return ()

    async def report(self, attempt: RunningAttempt, outcome: Outcome) -> None:
        pass
