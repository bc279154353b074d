"""The question about stale steps, and the digest that confirms a plan, for the commands that repair a run."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from graft.cli.render.terminal import note

if TYPE_CHECKING:
    from graft.api.repairs import OnStale
    from graft.use_cases.connections.location import Location
    from graft.use_cases.repairs.planner import Planner, RepairPlan


def note_digest(digest: str) -> None:
    note(f"to run this plan or nothing, add: --plan-digest {digest}")


def make_planner(location: Location, policy: OnStale | None) -> Planner:
    from graft.use_cases.repairs.planner import Planner
    from graft.use_cases.run_environment.checks import stale_check

    return Planner(stale_check(location, policy))


async def plan_with_user(
    plan_with: Callable[[Planner], Awaitable[RepairPlan]], location: Location, policy: OnStale | None, *, may_ask: bool
) -> RepairPlan:
    """Plan a repair, and ask about its stale steps if there is no `policy`.

    Raises RunConflict if the plan has changed while the question was open, since the answer was for other steps.
    """
    from graft.cli.approval_prompt import ask_about_stale_steps

    shown = await plan_with(make_planner(location, policy))
    if policy is not None or not may_ask or (choice := await ask_about_stale_steps(shown.stale)) is None:
        return shown
    chosen = await plan_with(make_planner(location, choice))
    current = await plan_with(make_planner(location, None))
    current.preview.confirm(shown.preview.digest, f"run {shown.run.run_id}")
    return chosen
