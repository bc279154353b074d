"""An index of waiting steps, grouped by the outside event that concerns all of them (`graft.engine.batches`)."""

from __future__ import annotations

from itertools import islice
from typing import Final

from graft.engine.records import Step
from graft.engine.scheduler.ordered import Ordered
from graft.ids import StepKey
from graft.reasons import parse_reason
from graft.statuses import DEADLINE, SLEEPING

# The names of groups are stored in `Meta.scans`.
PARKED: Final = "parked"
SLEEPS: Final = "sleeps"
QUESTIONS: Final = "questions"


def peer_group(run: int, topic: int) -> str:
    """Return the group of the steps that wait for a topic of a run."""
    return f"peer {run} {topic}"


def timeout_group(run: int, scope: int) -> str:
    """Return the group of the timers of an async flow's timeouts."""
    return f"timeouts {run} {scope}"


def group_of(step: Step) -> str | None:
    """Return the group that a step belongs in, if any."""
    if step.status != "waiting":
        return None
    if step.peer is not None:
        return peer_group(step.peer.no, step.peer.topic)
    if step.reason == SLEEPING:
        return SLEEPS
    if step.reason == DEADLINE:
        return timeout_group(step.run, step.scope)
    if step.awaits_answer:
        return QUESTIONS
    return PARKED if step.release and parse_reason(step.reason).kind == "gave_up" else None


class WaitIndex:
    """The steps of each group, sorted by key. Invariant: no group is empty."""

    def __init__(self) -> None:
        self.groups: dict[StepKey, str] = {}
        self._steps: dict[str, Ordered[StepKey, None]] = {}

    def add(self, step: Step) -> None:
        """Add a step to its group, if it has one."""
        key = (step.run, step.scope, step.ordinal)
        if key not in self.groups and (group := group_of(step)) is not None:
            self.groups[key] = group
            self._steps.setdefault(group, Ordered()).put(key, None, 0)

    def discard(self, key: StepKey) -> None:
        if (group := self.groups.pop(key, None)) is not None:
            self._steps[group].remove(key)
            if not self._steps[group]:
                del self._steps[group]

    def page(self, group: str, first: StepKey, limit: int | None) -> list[StepKey]:
        """Return up to `limit` steps of a group, from the key `first` on."""
        if group not in self._steps:
            return []
        return [key for _, key in islice(self._steps[group].entries_from(0, first), limit)]
