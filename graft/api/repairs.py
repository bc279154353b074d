"""The options of the check for stale steps, and confirmations. Every front end of a repair uses them.

The check itself is `graft.use_cases.repairs.stale_steps`, which most callers never need to import.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import TYPE_CHECKING, Final, Literal, cast, get_args

from attrs import field, frozen

from graft.api.json_records import walk_steps
from graft.errors import ErrorCode, RunConflict, UsageError
from graft.formatting import MAX_LISTED, join_names
from graft.plan.calls import is_async
from graft.statuses import FINAL

if TYPE_CHECKING:
    from graft.api.protocol import RunReader
    from graft.api.runs import RunView
    from graft.plan import Plan

OnStale = Literal["rerun", "keep", "fail"]
STALE_VARIABLE: Final = "GRAFT_STALE"


@frozen
class StaleCheck:
    """The options of the check for stale steps.

    Attributes:
        policy: The user's choice, if any.
        changed_variables: Returns the names of the variables that differ if this process continues a run. By
            default, the server reports them.
        reads_files: False if steps run as another user, whose directories this process must not read.
        load_flow: Returns the current plan of a flow, if this process may import its code to find an edit.
        compares_runs: True if a step is also stale once another run may have overwritten files that it wrote unseen.
    """

    policy: OnStale | None = None
    changed_variables: Callable[[str], Sequence[str]] | None = None
    reads_files: bool = True
    load_flow: Callable[[str], Plan] | None = field(default=None, kw_only=True)
    compares_runs: bool = False


@frozen
class RepairPreview:
    """What a retry, a resume or an upgrade would do.

    Attributes:
        digest: The name of this plan. Pass it to the repair, which then does exactly this, or nothing.
        rerun: The paths of the steps that it runs again. Those that an unfinished run has yet to finish are not listed.
        stale: A description of each stale node that stops it until `on_stale` is given.
        can_rerun_stale: False if only `keep` settles those, or a rerun from the step.
    """

    digest: str
    rerun: tuple[str, ...]
    stale: tuple[str, ...] = ()
    can_rerun_stale: bool = True

    def confirm(self, digest: str, subject: str) -> None:
        """Raise RunConflict, which describes this plan, unless it is the one that the user has confirmed."""
        if digest == self.digest:
            return
        effect = f"rerun {join_names(self.rerun) or 'nothing'}"
        if self.stale:
            effect = f"stop, because {'; '.join(self.stale[:MAX_LISTED])}"
        raise RunConflict(
            f"the plan for {subject} has changed since the preview, so nothing was run",
            hint=f"it would now {effect}; preview it again",
            code=ErrorCode.PLAN_CHANGED,
        )


def digest_plan(*facts: object) -> str:
    """Return the name of a repair's plan. Each of the `facts` must have the same `repr` in every process."""
    return sha256(repr(facts).encode(errors="replace")).hexdigest()[:16]


def stale_policy(on_stale: str | None = None) -> OnStale | None:
    """Return `on_stale`, or else the policy from the environment. Raises UsageError if it is invalid."""
    policy = on_stale or os.environ.get(STALE_VARIABLE) or None
    if policy is not None and policy not in get_args(OnStale):
        raise UsageError(f"{'`on_stale`' if on_stale else STALE_VARIABLE} must be rerun, keep or fail, not {policy!r}")
    return cast("OnStale | None", policy)


def has_local_files(run: RunView) -> bool:
    """Return whether a DAG works in a directory of this machine. The files of a bundle or an app cannot change."""
    return not is_async(run.plan.root) and os.path.isabs(run.flow_base) and os.path.isdir(run.flow_base)


def may_be_stale(run: RunView) -> bool:
    """Return whether a retry or a resume needs the check. A successful run has lost its scratch files."""
    return run.status == "succeeded" or has_local_files(run)


async def check_question(reader: RunReader, run_id: str, path: str, since: int | None) -> None:
    """Raise RunConflict if a step has moved on from its inbox item with this `since`, to another attempt or prompt."""
    if since is None:
        return
    items = [item for item in await reader.inbox(run_id) if path in (item.path, item.message_path)]
    if any(item.since == since for item in items):
        return
    if not items:
        view = await reader.get(run_id, around=path, summarize=True)
        step = next((step for step in walk_steps(view.steps) if step.path == path), None)
        # The answer to a finished step may be a repeat, which the service recognizes. And the inbox has a limit.
        if step is not None and (step.status in FINAL or (step.status, step.started_at) == ("waiting", since)):
            return
    hint = f"it now asks: {items[0].ask}" if items else "see the inbox for any new one"
    raise RunConflict(f"{path} of run {run_id} no longer waits with the prompt that you saw", hint=hint)
