"""Compilation of dynamically added nodes into a plan.

Node names resolve like names in expressions: through the enclosing blocks, up to the step's flow.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from attrs import evolve

from graft.engine.graph import plan_graph
from graft.engine.records import NONE, Scope
from graft.engine_driver.state.values import Values
from graft.errors import PlanError
from graft.plan import Block, Node, Plan, encode
from graft.plan.added_nodes import (
    COPIES,
    MAX_ADDED_BYTES,
    InvalidAddition,
    NextNode,
    embed_plan,
    plan_of_next,
    read_added,
)
from graft.plan.executors import with_executor


def added_plan(values: Values, scope: Scope, adds: bytes) -> bytes:
    """Return the encoded plan of the nodes that a step of `scope` adds, or raise InvalidAddition."""
    added, enclosing = read_added(adds), list(_enclosing_blocks(values, scope))
    flow = enclosing[-1][1]
    plan = (
        embed_plan(added, flow) if isinstance(added, Plan) else plan_of_next(flow, _resolve_requests(enclosing, added))
    )
    parent = values.plan(scope.run).plan
    try:
        plan = evolve(with_executor(plan, parent.executor), namespace=parent.namespace)
    except PlanError as error:
        raise InvalidAddition(error.message) from None
    try:
        plan_graph(plan, "")
    except Exception as error:  # user code may have corrupted the sending process
        raise InvalidAddition(f"the added nodes do not form a valid graph: {error!r}") from None
    data = encode(plan)
    if len(data) > MAX_ADDED_BYTES:
        raise InvalidAddition(f"the added nodes take {len(data)} bytes; the limit is {MAX_ADDED_BYTES}")
    return data


def _enclosing_blocks(values: Values, scope: Scope) -> Iterator[tuple[Plan, Block]]:
    """Yield the enclosing blocks with their plans, from the innermost to the flow."""
    while True:
        plan = values.plan_in(scope)
        block = plan.blocks[scope.block].block
        if scope.node == NONE and not (scope.added and plan.plan.doc == COPIES):
            yield plan.plan, block
        if block.kind == "flow" and scope.kind == "body":
            return
        scope = values.scope(scope.run, scope.parent_scope)


def _resolve_requests(
    enclosing: list[tuple[Plan, Block]], requests: Iterable[NextNode]
) -> Iterator[tuple[Plan, Node, NextNode]]:
    """Yield each request with the node that it names and that node's plan."""
    known: dict[str, tuple[Plan, Node]] = {}
    for plan, block in enclosing:
        for node in block.nodes:
            known.setdefault(node.name, (plan, node))
    for request in requests:
        if request.name not in known:
            from difflib import get_close_matches

            matches = get_close_matches(request.name, known, 1)
            hint = f"did you mean `{matches[0]}`?" if matches else f"nodes in scope: {', '.join([*known][:12])}"
            raise InvalidAddition(f"unknown next node `{request.name}`\n{hint}")
        yield *known[request.name], request
