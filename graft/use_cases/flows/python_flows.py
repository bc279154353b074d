"""Loading Python flows (`file.py`, `file.py:flow`, `package.module:flow`) and node types in a subprocess."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from attrs import frozen

from graft.errors import UsageError
from graft.plan.types import render_type
from graft.programs.dag_builder import (
    PythonTarget,
    build_in_process,
    python_target,
)

if TYPE_CHECKING:
    from graft.plan.signature import Signature
    from graft.usercode.environments.selection import PythonEnvironment
    from graft.usercode.forked_resolver import ForkedResolver
    from graft.usercode.registry import RegisteredNode
    from graft_dsl.compiler import FlowBuilder
    from graft_dsl.python.locations import WrittenDocument

GRACE_SECONDS = 1.0  # time for the subprocess to report where it was stuck before it is killed


def build(target: PythonTarget, apart: ForkedResolver) -> dict[str, WrittenDocument]:
    """Import the module and trace the flow function in the subprocess. Raises UsageError."""
    from graft.usercode.importer import TargetProblem

    try:
        result = apart.call(
            _build_or_error, target, apart.seconds, description="importing it", extra_seconds=GRACE_SECONDS
        )
    except TargetProblem as problem:
        result = problem.message, problem.hint
    if isinstance(result, tuple):
        raise UsageError(f"{target.display_name}: {result[0]}", hint=result[1] or None)
    return result


@contextmanager
def lazy_inspector(
    environment: Callable[[], PythonEnvironment | None] = lambda: None,
) -> Iterator[Callable[[], ForkedResolver]]:
    """Yield a function that starts the inspection subprocess on first use. Many TOML flows never need it."""
    with ExitStack() as stack:

        def begin() -> ForkedResolver:
            from graft.usercode.forked_resolver import ForkedResolver

            if other := environment():
                return stack.enter_context(ForkedResolver(None, other.interpreter, other.activate(os.environb)))
            return stack.enter_context(ForkedResolver())

        yield functools.cache(begin)


def flow_builder(apart: Callable[[], ForkedResolver]) -> FlowBuilder:
    """Return a builder for the Python flows that a flow file references."""

    def build_named(name: str, base: Path) -> tuple[dict[str, WrittenDocument], Path]:
        target = python_target(name, str(base))
        if target is None:
            raise UsageError(f"{name} is not a Python flow", hint="`file.py:flow`, or `package.module:flow`")
        return build(target, apart()), target.base

    return build_named


def _build_or_error(target: PythonTarget, seconds: float) -> dict[str, WrittenDocument] | tuple[str, str]:
    """Return the flow's documents, or (message, hint) on failure."""
    from graft.usercode.importer import TargetProblem

    try:
        return build_in_process(target, seconds)
    except TargetProblem as problem:
        return problem.message, problem.hint


@frozen
class NodeType:
    """A node type. If it cannot be loaded, `signature` is None and `problem` gives the reason."""

    node: RegisteredNode
    signature: Signature | None
    problem: str = ""

    @property
    def description(self) -> str:
        return self.problem if self.signature is None else self.signature.doc.partition("\n")[0]

    def record(self) -> dict[str, Any]:
        fields: dict[str, Any] = {"name": self.node.name, "code": self.node.target, "package": self.node.package}
        if self.signature is None:
            return fields | {"problem": self.problem}
        return fields | {
            "doc": self.signature.doc,
            "with": [
                {"name": name, "type": render_type(type_ or "any"), "required": required}
                for name, type_, required in self.signature.params
            ],
            "takes_any": self.signature.accepts_any,
            "returns": render_type(self.signature.returns or "any"),
        }


def inspect_node_type(node: RegisteredNode, apart: ForkedResolver) -> NodeType:
    """Inspect a node type in the subprocess, because importing it runs arbitrary code."""
    from graft.usercode.importer import TargetProblem

    try:
        return NodeType(node, apart(node.name, "."))
    except TargetProblem as problem:
        return NodeType(node, None, problem.message)
