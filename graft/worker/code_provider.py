"""The interface through which an attempt finds the user's Python code.

This is the part of `graft.worker.worker_process.WorkerProcess` that handlers and the cache call.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from graft.async_flows.execution import Execution
    from graft.async_flows.templates import AppCode
    from graft.ids import KeyParts
    from graft.plan import Node
    from graft.usercode.functions import PythonFunction
    from graft.worker.python.current_step import PythonStep

Resolver = Callable[[str], "PythonFunction"]
"""Returns the function that a target names. It raises TargetProblem, or any exception from an import."""


class CodeProvider(Protocol):
    """The source of a worker's Python code: the directories of flows, or the modules of an app."""

    @property
    def app_code(self) -> AppCode | None:
        """The functions of the app whose process this is, or None if the worker owns it."""

    def resolver(self, base: Path) -> Resolver:
        """Return the lookup of targets for a flow in the directory `base`."""

    def adopt_flow(self, step: PythonStep, execution: Execution) -> None:
        """Prepare a new coroutine of an async flow, before any of its code runs."""

    def cache_key_parts(self, node: Node) -> KeyParts:
        """Return the parts to add to the cache key of a node."""
