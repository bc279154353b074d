"""Comparison of a replay with the recorded run."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec
from attrs import evolve, frozen

from graft.api.json_records import walk_steps
from graft.api.runs import RunView, StepView
from graft.plan.undo_blocks import SUFFIX, undone_path
from graft.service.maintenance.log_replay import LogReplay
from graft.sim.flow.replay import ReplayedRun, RunRecording, StepEdit
from graft.statuses import BAD
from graft.use_cases.explanations.outline import plan_path
from graft.use_cases.simulation.recorded_history import checked_path, is_leaf

IN_PROGRESS: Final = ("ready", "queued", "running", "cancelling")
"""Statuses that are treated as equal, because they differ only in scheduling and timing."""
StatusPredicate = Callable[[str, str], bool]
DIFFERENCES: Final[dict[str, StatusPredicate]] = {
    "fails": lambda was, now: now == "failed" and was != now,
    "runs": lambda was, now: not was and bool(now),
    "does not run": lambda was, now: bool(was) and not now,
    "succeeds": lambda was, now: now == "succeeded" and was != now,
    "is stopped": lambda was, now: now == "cancelled" and was != now,
    "does not end": lambda was, now: was != now,
}
"""Predicates over a step's old and new status. The first match wins, and the keys appear in JSON output."""
UNDONE: Final = "is undone"
NOT_UNDONE: Final = "is not undone"
DIFFERENT_RESULT: Final = "comes to something else"


@frozen
class StepOutcomes:
    """The leaf steps of a run and their known results, by path."""

    view: RunView
    steps: Mapping[str, StepView]
    results: Mapping[str, Any]

    @classmethod
    def of(cls, view: RunView, results: Mapping[str, Any]) -> StepOutcomes:
        return cls(view, {step.path: step for step in walk_steps(view.steps) if is_leaf(step)}, results)

    def comparable(self) -> StepOutcomes:
        """Drop the details that a replay need not reproduce.

        A check's verdict is reflected in its step. Whether a cancelled step had started is a matter of timing, and
        shows in its undo where it matters.
        """
        steps = {
            path: evolve(step, attempt=0) if step.status == "cancelled" else step
            for path, step in self.steps.items()
            if checked_path(path, self.steps) is None
        }
        return StepOutcomes(self.view, steps, self.results)

    def status_of(self, path: str) -> str:
        """Return a step's normalized status, or "" if it never started."""
        step = self.steps.get(path)
        if step is None or step.status in ("pending", "skipped") or (step.status == "cancelled" and not step.attempt):
            return ""
        return "failed" if step.status in BAD else "running" if step.status in IN_PROGRESS else step.status


@frozen
class Difference:
    """One kind of difference and the steps that it affects."""

    kind: str
    steps: tuple[str, ...]


def diff_outcomes(before: StepOutcomes, now: StepOutcomes) -> list[Difference]:
    by_kind: dict[str, list[str]] = {name: [] for name in (*DIFFERENCES, UNDONE, NOT_UNDONE, DIFFERENT_RESULT)}
    for path in {**now.steps, **before.steps}:
        was, is_now = before.status_of(path), now.status_of(path)
        if was == is_now:
            if was == "succeeded" and before.results.get(path) != now.results.get(path) and path in before.results:
                by_kind[DIFFERENT_RESULT].append(path)
        elif plan_path(path).endswith(SUFFIX) and bool(was) != bool(is_now):
            by_kind[UNDONE if is_now else NOT_UNDONE].append(undone_path(path) or path)
        else:
            by_kind[next(name for name, holds in DIFFERENCES.items() if holds(was, is_now))].append(path)
    return [Difference(name, tuple(collapse_items(paths))) for name, paths in by_kind.items() if paths]


@frozen(eq=False)
class Comparison:
    """A replay compared with its recording.

    `unedited_differences` occur even without the edits. `log` is the result of reapplying the Raft log.
    """

    recorded: RunView
    replay: ReplayedRun
    edits: Sequence[StepEdit]
    differences: Sequence[Difference]
    unedited_differences: Sequence[Difference] = ()
    log: LogReplay | None = None

    @property
    def is_same(self) -> bool:
        return not self.differences and self.replay.view.status == self.recorded.status


def compare(recording: RunRecording, replay: ReplayedRun, plain: ReplayedRun, edits: Sequence[StepEdit]) -> Comparison:
    """Compare a replay with the recording or, if there are edits, with the unedited replay `plain`."""
    recorded = StepOutcomes.of(
        recording.view, {path: msgspec.json.decode(out) for path, out in recording.results.items()}
    )
    unedited, now = StepOutcomes.of(plain.view, plain.results), StepOutcomes.of(replay.view, replay.results)
    unlike = diff_outcomes(recorded.comparable(), unedited.comparable())
    if not edits:
        return Comparison(recording.view, replay, edits, unlike)
    return Comparison(recording.view, replay, edits, diff_outcomes(unedited, now), unlike)


def collapse_items(paths: Sequence[str]) -> Iterator[str]:
    """Collapse the items of each map into one entry, such as `pick/pack (8 of them)`."""
    by_node: dict[str, list[str]] = {}
    for path in paths:
        by_node.setdefault(plan_path(path), []).append(path)
    for node, items in by_node.items():
        yield items[0] if len(items) == 1 else f"{node} ({len(items)} of them)"
