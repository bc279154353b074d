"""A member's warnings about steps that use an undeclared cluster pool, which is unlimited.

Only a member sees all such steps, because an async flow names its pools as it runs, and the operator may remove a pool
after a flow was deployed.
"""

from __future__ import annotations

import logging
from typing import Final

from graft.engine.state import State
from graft.plan import Node
from graft.plan.pools import CLUSTER_PREFIX, describe_undeclared_pool, has_prefix

log = logging.getLogger("graft.cluster")

MAX_REMEMBERED: Final = 100  # pairs of a flow and a pool
REMEMBER_MS: Final = 3_600_000  # after the last use, so that the status clears once the flow is fixed


class UndeclaredPools:
    """The undeclared pools that this member's steps have used recently."""

    def __init__(self) -> None:
        # The wall time of the last use, by the names of the flow and the pool.
        self._used_at: dict[tuple[str, str], int] = {}

    def note_step(self, state: State, flow: str, node: Node) -> None:
        """Log the undeclared pools of a step that starts, unless its flow has used them recently."""
        for pool, _ in node.uses:
            if pool in state.pools or not has_prefix(pool, CLUSTER_PREFIX):
                continue
            if (flow, pool) not in self._used_at:
                self._forget_old(state)
                warning = describe_undeclared_pool(f"the flow {flow}", pool, state.pools)
                if not warning or len(self._used_at) >= MAX_REMEMBERED:
                    continue
                log.warning("%s", warning)
            self._used_at[flow, pool] = state.meta.wall

    def warnings(self, state: State) -> tuple[str, ...]:
        """Return the warnings for `graft status`. They name no flow, since the caller may be from another namespace."""
        self._forget_old(state)
        pools = sorted({pool for _, pool in self._used_at})
        user = "a flow that the member's log names"
        return tuple(filter(None, (describe_undeclared_pool(user, pool, state.pools) for pool in pools)))

    def _forget_old(self, state: State) -> None:
        self._used_at = {use: at for use, at in self._used_at.items() if at > state.meta.wall - REMEMBER_MS}
