"""Static detection of Trio's functions in an async flow, whose event loop is asyncio's."""

from __future__ import annotations

import ast
import sys
from collections.abc import Callable, Iterator
from typing import Any, Final

from graft_dsl.python.lint import resolve_name
from graft_dsl.python.references import Misuse
from graft_dsl.python.sources import Definition, Position, nodes_of, span_of

REPLACEMENTS: Final = {
    **{name: f"graft.{name}" for name in ("open_nursery", "move_on_after", "fail_after", "sleep")},
    **{name: f"anyio.{name}" for name in ("Event", "Lock", "Semaphore", "Condition", "CapacityLimiter")},
    "open_memory_channel": "anyio.create_memory_object_stream",
    # `graft.CancelScope` has no `deadline`, and `graft.now` returns no number.
    **{name: f"anyio.{name}" for name in ("CancelScope", "current_time", "sleep_forever")},
    "run_process": "graft.exec_",
}
"""The durable equivalents of Trio's names."""


def find_trio_calls(function: Callable[..., Any]) -> Iterator[tuple[Misuse, Position]]:
    """Yield a warning for each call of Trio in a flow function, including the branches that it defines."""
    if (trio := sys.modules.get("trio")) is None:
        return
    names = {id(getattr(trio, name)): name for name in REPLACEMENTS}
    if not any(value is trio or id(value) in names for value in function.__globals__.values()):
        return
    nodes = nodes_of(function)
    in_steps = {inner for node in _possible_steps(nodes) for inner in ast.walk(node)}
    for node in nodes:
        if not isinstance(node, ast.Call) or node in in_steps:
            continue
        called = node.func.value if isinstance(node.func, ast.Subscript) else node.func  # `open_memory_channel[int]`
        if name := names.get(id(resolve_name(called, function.__globals__))):
            text = f"an async flow cannot use `trio.{name}`"
            yield Misuse(text, f"use `{REPLACEMENTS[name]}`", code="GR604"), span_of(node)


def _possible_steps(nodes: list[ast.AST]) -> Iterator[ast.AST]:
    """Yield the nested functions that may run as steps, and so outside the flow's event loop."""
    passed: set[str] = set()
    for node in nodes:
        match node:
            case ast.Call(ast.Name("step") | ast.Attribute(_, "step")):
                passed.update(inner.id for inner in ast.walk(node) if isinstance(inner, ast.Name))
                yield node
    yield from (node for node in nodes if isinstance(node, Definition) and (node.decorator_list or node.name in passed))
