"""The choice of the tips that the remarks of many runs amount to."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final, get_args

from graft.plan.sim_settings import mock_table
from graft.sim.flow.review.cleanup import SHIELD
from graft.sim.flow.review.records import Compensation, Ending, Evidence, Leftover, Remark, Tip

ONE_PATH: Final = "one_path"
_CLAIMS: Final[dict[Evidence, str]] = {
    "reversal": "`{by}` compensates `{step}` on one path only",
    "record": "`{by}` seems to compensate `{step}` on one path only",
    "block": "if `{by}` cleans up after `{step}`, it does so on one path only",
    "wait": "if `{by}` releases what `{step}` acquires, it does so on one path only",
}


def one_path_tips(
    leftovers: Iterable[Leftover], known: Iterable[Remark], baseline: Collection[Remark]
) -> Iterator[tuple[Leftover, Tip]]:
    """Yield a tip for each way to end a run that leaves an effect which other runs compensate.

    Args:
        leftovers: The effects that runs have left.
        known: The remarks of any runs, which show the compensations.
        baseline: The remarks of the run without faults.
    """
    compensations = sorted({remark for remark in (*baseline, *known) if isinstance(remark, Compensation)})
    usual = {remark.step: remark for remark in baseline if isinstance(remark, Leftover)}
    tips: dict[Ending, tuple[Leftover, Tip]] = {}
    for leftover in leftovers:
        for compensation in compensations:
            is_always = compensation in baseline and leftover.step not in usual
            if compensation.step == leftover.step and _is_missing(compensation, leftover, usual, is_always=is_always):
                tips.setdefault(leftover.ending, (leftover, _tip(compensation, leftover, is_always=is_always)))
    return (tips[ending] for ending in get_args(Ending) if ending in tips)


def _is_missing(compensation: Compensation, leftover: Leftover, usual: dict[str, Leftover], *, is_always: bool) -> bool:
    """Return whether a run should have had a compensation. `usual` has what a run without faults leaves."""
    if compensation.by in leftover.failed:
        return False
    if compensation.evidence == "reversal":
        if not leftover.example:
            return False
    elif compensation.by in leftover.later:
        return False
    if compensation.evidence == "wait":
        return is_always and leftover.ending == "cancellation"
    if is_always or compensation.by in leftover.overtaken_by:
        return True
    # It compensates only for a failure, and so is not needed once all the work is done.
    is_complete = leftover.has_succeeded and leftover.step in usual and usual[leftover.step].done <= leftover.done
    return leftover.ending != "success" and not is_complete


def _tip(compensation: Compensation, leftover: Leftover, *, is_always: bool) -> Tip:
    step = compensation.step
    claim = _CLAIMS[compensation.evidence].format(step=step, by=compensation.by)
    message = f"{claim}: when {leftover.cause}, {leftover.example or 'the effect remains'}"
    fix = _fix(compensation, leftover, is_always=is_always)
    fix += f". If the effect is meant to stay, set {mock_table(step)} may_stay = true"
    return Tip(ONE_PATH, step, message, fix, leftover.location)


def _fix(compensation: Compensation, leftover: Leftover, *, is_always: bool) -> str:
    step = compensation.step
    by = compensation.by
    if by in leftover.overtaken_by:
        return (
            f"`{step}` took effect after `{by}`, so wait for every branch before the cleanup, as "
            "`asyncio.gather(..., return_exceptions=True)` does"
        )
    tolerance = f"`{by}` must then accept that `{step}` had no effect"
    if by in leftover.later and not leftover.has_succeeded:
        return f"`{by}` ran but missed this effect, so record what to compensate before awaiting `{step}`; {tolerance}"
    block = "`finally`" if is_always else "`except (Exception, asyncio.CancelledError)`, which raises again,"
    return f"put `{step}` and the steps after it in a `try`, whose {block} calls `{by}` in {SHIELD}; {tolerance}"
