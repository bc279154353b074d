"""Estimates of the limits that are templates, for planning simulations and explaining their results."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from attrs import evolve

from graft.errors import ExpressionError
from graft.expressions import compile_tree, free_vars
from graft.plan import Node
from graft.plan.computed_limits import MAX_PARALLEL, TIMEOUT, expression_of, parse_limit
from graft.plan.tags import escape_input, exported
from graft.sim.flow.invariants import PlannedStep


def with_expected_limits(planned: Mapping[str, PlannedStep], params: dict[str, Any]) -> dict[str, PlannedStep]:
    """Fill in each `timeout` and `max_parallel` that depends only on the run's params. The engine never sees these."""
    sub_flows = tuple(f"{name}/" for name, step in planned.items() if step.node.kind == "flow")
    steps = dict(planned)
    for name, step in planned.items():
        node = step.node
        if not node.computed_limits or name.startswith(sub_flows):
            continue
        if timeout_ms := _evaluate(node, TIMEOUT, params):
            node = evolve(node, timeout_ms=timeout_ms)
        if node.for_each is not None and (width := _evaluate(node, MAX_PARALLEL, params)):
            node = evolve(node, for_each=evolve(node.for_each, max_parallel=width))
        steps[name] = evolve(step, node=node)
    return steps


def _evaluate(node: Node, key: str, params: dict[str, Any]) -> int | None:
    tree = expression_of(node, key)
    if tree is None or not free_vars(tree) <= {"params"}:
        return None
    try:
        return parse_limit(key, exported(compile_tree(tree)(lambda _: escape_input(params))))
    except ExpressionError, ValueError:  # The simulated step fails, and reports it.
        return None
