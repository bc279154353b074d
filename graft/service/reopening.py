"""The checks before a finished run is reopened, which cover the children that are retried with it.

See `graft.engine.operations.joint_retries`.
"""

from __future__ import annotations

from collections import defaultdict
from functools import partial

import trio

from graft.engine.commands import GrantRetries
from graft.engine.driver.host import Host
from graft.engine.records import Run
from graft.service.queries.inspection.joint_retries import combine_refusals, find_refusal, retried_children
from graft.service.queries.inspection.states import RunState
from graft.service.release_moves import check_move_approvals
from graft.statuses import FINAL


async def check_reopening(
    host: Host, run: Run, path: str, by: str, roles: frozenset[str] | None, *, force: bool, is_upgrade: bool
) -> list[GrantRetries]:
    """Return the commands that extend the retry of a run to its failed descendants. Raises RunConflict or Denied.

    `force` covers all awaited runs, so the error lists the refusals of all of them.
    """
    if run.status not in FINAL:
        return []
    state = RunState(host.view, host.values, run)
    own_refusal = None if force else find_refusal(state, path, is_upgrade=is_upgrade)
    authorize = partial(check_move_approvals, host, caller=by, roles=roles)
    children = await retried_children(state, path, trio.lowlevel.checkpoint, authorize, force=force)
    if refusal := combine_refusals(own_refusal, children):
        raise refusal

    by_parent = defaultdict[tuple[int, int], list[tuple[int, int]]](list)
    for child in children:
        by_parent[child.parent].append((child.run.no, child.run.generation))
    return [GrantRetries(no, generation, tuple(granted)) for (no, generation), granted in by_parent.items()]
