"""Comparison of a Python flow's plan with the one that an earlier release compiled from the same source.

Starting a run again under its id must continue it, even if Graft was upgraded meanwhile. The compiler's output has
changed in these ways, which such a comparison ignores:

- An unannotated param with the default None has the type `any` instead of `none`.
- A `check` gets the arguments of its task.
- An undo, a check or a hook inherits `retry`, `timeout` and `uses` from its task.
- An exception class in `retry` or `catch` adds a class pattern.
- An unnamed flow records its path, which also changes if its directory is moved.
"""

from __future__ import annotations

from attrs import evolve

from graft.plan.actions import PythonAction
from graft.plan.error_types import without_class_patterns
from graft.plan.params import Param
from graft.plan.records import Block, Node, Plan


def without_corrections(plan: Plan) -> Plan:
    """Return a form of `plan` that is only for comparing with the same form of another."""
    return evolve(plan, flow_paths=(), blocks=tuple(map(_block, plan.blocks)), hooks=tuple(map(_attached, plan.hooks)))


def comparable_params(block: Block) -> tuple[Param, ...]:
    """Return the params of a block as `without_corrections` does."""
    return tuple(evolve(param, type="any") if param.type == "none" else param for param in block.params)


def _block(block: Block) -> Block:
    nodes = tuple(map(_node, block.nodes))
    finals = tuple(map(_node, block.finals))
    return evolve(block, params=comparable_params(block), nodes=nodes, finals=finals)


def _attached(node: Node) -> Node:
    if isinstance(node.action, PythonAction):
        node = evolve(node, retry=None, timeout_ms=None, uses=())
    return _node(node)


def _node(node: Node) -> Node:
    check = node.check
    if check is not None and isinstance(check.action, PythonAction):
        check = evolve(check, action=evolve(check.action, with_=("dict",)))
    retry = node.retry
    if retry is not None:
        retry = evolve(retry, on=without_class_patterns(retry.on), never=without_class_patterns(retry.never))
    catches = tuple(evolve(catch, on=without_class_patterns(catch.on)) for catch in node.catch)
    return evolve(
        node, retry=retry, catch=catches, check=check and _attached(check), undo=node.undo and _attached(node.undo)
    )
