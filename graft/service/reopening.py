"""The checks before a finished run is reopened, which cover the children that are retried with it.

See `graft.engine.operations.joint_retries`.
"""

from __future__ import annotations

from typing import Final

import trio

from graft.engine.commands import GrantRetries
from graft.engine.driver.host import Host
from graft.engine.driver.state.failed_children import failed_children
from graft.engine.operations.joint_retries import JOINT_RETRY_RULES
from graft.engine.records import Run
from graft.errors import Denied, RunConflict
from graft.service.queries.inspection.retries import check_cleanup
from graft.service.queries.inspection.states import RunState
from graft.service.release_moves import check_move_approvals
from graft.statuses import FINAL

MAX_LISTED: Final = 5
CHILD_HINT: Final = (
    "force the retry of all these runs (--force) if that is safe for each; "
    "or first retry the awaited run by itself, or leave it out with `graft dismiss`"
)


async def check_reopening(
    host: Host, run: Run, path: str, by: str, roles: frozenset[str] | None, *, force: bool
) -> list[GrantRetries]:
    """Return the commands that extend the retry of a run to its failed descendants. Raises RunConflict or Denied.

    `force` covers all awaited runs, so the error lists the refusals of all of them. A child that has not been awaited
    may never be, so it is left out unless it passes the checks.
    """
    if run.status not in FINAL:
        return []
    own_refusal = None if force else _find_refusal(host, run, path)
    refusals: list[RunConflict] = []
    grants: list[GrantRetries] = []
    from_step = host.paths.find(run.no, path) if path else None
    parents = [(run, True)] if host.values.rules >= JOINT_RETRY_RULES else []
    while parents:
        parent, is_parent_awaited = parents.pop()
        children: list[tuple[int, int]] = []
        for child, was_awaited in failed_children(host.view, host.values, parent, from_step):
            is_awaited = is_parent_awaited and was_awaited
            try:
                check_move_approvals(host, child, by, roles)
            except Denied:
                if is_awaited:
                    raise
                continue
            refusal = None if force and is_awaited else _find_refusal(host, child, "")
            if refusal is None or is_awaited:
                refusals += filter(None, [refusal])
                children.append((child.no, child.generation))
                parents.append((child, is_awaited))
            await trio.lowlevel.checkpoint()
        if children:
            grants.append(GrantRetries(parent.no, parent.generation, tuple(children)))

    if refusals:
        raise _combine(own_refusal, refusals)
    if own_refusal is not None:
        raise own_refusal
    return grants


def _find_refusal(host: Host, run: Run, path: str) -> RunConflict | None:
    try:
        check_cleanup(RunState(host.view, host.values, run), path)
    except RunConflict as error:
        return error
    return None


def _combine(own_refusal: RunConflict | None, refusals: list[RunConflict]) -> RunConflict:
    problems = [] if own_refusal is None else [own_refusal.message]
    problems += [f"the awaited {refusal.message}" for refusal in refusals[:MAX_LISTED]]
    if len(refusals) > MAX_LISTED:
        problems.append(f"nor can {len(refusals) - MAX_LISTED} more")
    return RunConflict("; ".join(problems), hint=CHILD_HINT)
