"""The events of a trace that explain a finding, and fixes for findings that come without one."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from graft.sim.flow.invariants import Finding
from graft.sim.flow.world import TraceLine
from graft.statuses import ANSWERS

MAX_CAUSES: Final = 10

_FIXES: Final = {
    "overlap(": "give the steps or runs that must not overlap the same concurrency key, or a pool of size 1",
    "order(": "make the later step depend on the success of the earlier one, with `needs` or `when`",
    "waits for pool": "enlarge the pool, or do not hold it while waiting for a step that needs it too",
    **{f"is waiting: {reason}": "set a `timeout` on the waiting step" for reason in ANSWERS},
}
"""Likely fixes, by a phrase in the finding."""

_LOST_REPLY_FIX: Final = (
    "a step that fails may still have taken effect: check that its `retry`, `catch` and `undo` allow for that"
)


def is_operator_action(line: TraceLine) -> bool:
    return line.text.startswith("an operator ")


def cause_lines(trace: Sequence[TraceLine]) -> list[int]:
    """Return the indexes of the varied mocks, faults, error messages and operator actions, omitting repeats.

    If there are too many, the first and the last are returned.
    """
    first: dict[tuple[str, str], int] = {}
    for number, line in enumerate(trace):
        if line.fault or line.detail or is_operator_action(line) or line.text.startswith("mocked values: "):
            first.setdefault((line.fault or line.text, line.detail), number)
    numbers, half = list(first.values()), MAX_CAUSES // 2
    return numbers if len(numbers) <= MAX_CAUSES else numbers[:half] + numbers[-half:]


def suggest_fix(finding: Finding, trace: Sequence[TraceLine]) -> str:
    """Return the finding's hint, or else a likely fix, or "" if none is known."""
    if finding.hint:
        return finding.hint
    for phrase, fix in _FIXES.items():
        if phrase in finding.text:
            return fix
    has_lost_reply = any(line.fault and "reply will be lost" in line.text for line in trace[: finding.line])
    return _LOST_REPLY_FIX if has_lost_reply else ""
