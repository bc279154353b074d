"""The check that a cluster declares the `cluster.` pools which a plan uses."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from graft.api.protocol import Service
from graft.plan import Node, Plan
from graft.plan.pools import CLUSTER_PREFIX, describe_undeclared_pool, has_prefix


async def undeclared_pool_warnings(service: Service, plan: Plan) -> list[str]:
    """Return a warning for each pool that would be unlimited. Only a plan that uses cluster pools costs a request."""
    nodes = [node for block in plan.blocks for node in (*block.nodes, *block.finals)]
    used = sorted(set(_cluster_pools((*nodes, *plan.hooks))))
    if not used:
        return []
    declared = [view.name for view in await service.resources() if view.kind == "pool"]
    return list(filter(None, (describe_undeclared_pool(f"the flow {plan.name}", pool, declared) for pool in used)))


def _cluster_pools(nodes: Iterable[Node | None]) -> Iterator[str]:
    for node in filter(None, nodes):
        yield from (name for name, _ in node.uses if has_prefix(name, CLUSTER_PREFIX))
        yield from _cluster_pools((node.check, node.undo))
