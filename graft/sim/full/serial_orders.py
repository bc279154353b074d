"""The check that two steps which run at once leave a state that one of their serial orders leaves.

Each order is compared separately, so another winner of a fair race is no difference. A difference must show both when
the two steps have returned, so that nothing else has caused it, and at the end of the run, so that it matters.

Whole transactions may interleave in a correct flow. So a difference is only a tip if a pause right after the step's
last commit leaves the same: what the step has read since then is not to blame.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from attrs import evolve

from graft.sim.flow.invariants import Finding
from graft.sim.flow.review.records import Tip
from graft.sim.flow.task_faults import COMMIT, Pause
from graft.sim.full.comparison import Difference, excerpt
from graft.sim.full.environment import FinishedRun, RunEnvironment, Script
from graft.sim.full.idempotency import SAMPLES
from graft.sim.full.interleaving import INSIDE_STEPS, Rerun, outcome_differences
from graft.sim.full.overlap import TICK_SECONDS, Overlap
from graft.utilities.safe_text import one_line

_OWN_FILES: Final = (
    "give each step its own file, as in its scratch directory, and rename a finished file into place; to update a "
    "shared file, hold an `flock` from the read to the write, or run the steps one at a time"
)


def overlap_races(run: RunEnvironment, rerun: Rerun) -> Iterator[Tip | Finding]:
    """Yield a result if the run's only fault was a pause, and neither serial order of the two steps ends alike."""
    overlap = run.overlap
    if overlap is None or not overlap.is_reached or overlap.has_waited or len(run.world.injected) != 1:
        return
    yield from _SerialCheck(run, overlap, rerun).results()


class _SerialCheck:
    def __init__(self, run: RunEnvironment, overlap: Overlap, rerun: Rerun) -> None:
        self._run = run
        self._overlap = overlap
        self._rerun = rerun
        self._pause = overlap.pause
        self._accesses = overlap.calls[self._pause.first].accesses[: self._pause.position]

    def results(self) -> Iterator[Tip | Finding]:
        first, _, second = self._pause
        problems = []
        for order in (Pause(first, 0, second), Pause(second, 0, first)):
            if not (problem := self._problem(order)):
                return
            problems.append(problem)
        # A step that gives up on a lock, or outwaits its expiry, has only suffered from the long pause.
        alone = self._reference(Pause(second, 0, first), 0).overlap
        if alone is None or self._overlap.seconds.get(second, 0) > 2 * alone.seconds.get(second, 0) + TICK_SECONDS:
            return
        yield self._result(problems)

    def _reference(self, pause: Pause, sample: int) -> FinishedRun:
        world = self._run.world
        trial = evolve(world.trial, faults=(pause.fault,), only=frozenset({pause.fault.name}))
        key = (pause, trial.seed, trial.variant and trial.variant.name, trial.mocked, sample)
        if key not in world.scenario.references:
            world.scenario.references[key] = [self._rerun(trial, Script(sample, keeps_order=True))]
        finished: FinishedRun = world.scenario.references[key][0]
        return finished

    def _problem(self, pause: Pause) -> list[Difference] | str:
        """Return the run's differences from one with another pause, or its new failure. Both are empty if it agrees."""
        actual = self._run.finished
        reference = self._reference(pause, 0)
        if actual.status == "failed" and reference.status != "failed":
            calls = (self._run.latest[call.key] for call in self._overlap.calls.values())
            return next((f"`{call.path}` failed with {call.error[:300]}" for call in calls if call.error), "")
        if not _lasting_differences(actual, [reference]):
            return ""
        return _lasting_differences(actual, [self._reference(pause, sample) for sample in range(SAMPLES)])

    def _has_whole_transactions(self) -> bool:
        """Return whether the outcome needs no more than an overlap between transactions."""
        if not self._overlap.has_paused:  # The steps have alternated at their awaits, wherever those are.
            calls = self._overlap.calls.values()
            return any(sum(access.kind == COMMIT for access in call.accesses) > 1 for call in calls)
        commits = [position for position, access in enumerate(self._accesses[:-1], 1) if access.kind == COMMIT]
        if not commits:
            return False
        boundary = self._pause._replace(position=commits[-1] + 1)
        return boundary == self._pause or not self._problem(boundary)

    def _result(self, problems: list[list[Difference] | str]) -> Tip | Finding:
        first, _, second = self._pause
        access = self._accesses[-1]
        subject = name = self._overlap.calls[first].name
        ignore_hint = ""
        rows = []
        has_fair_winners = False
        match problems:
            case [list(differences), list(others)]:
                # Prefer a part that both orders leave otherwise, and a result to the file with the work in progress.
                names = {other.name for other in others}
                scratch = access.name if access.is_file else None
                difference = min(differences, key=lambda entry: (entry.name not in names, entry.file == scratch))
                outcome = f"the run {difference.describe()}"
                subject = self._text(difference.name)
                ignore_hint = difference.ignore_hint
                rows = _unexpected(difference, others)
                # Each file was put into place whole, and is as one of the orders leaves it.
                has_fair_winners = access.is_file and access.kind == COMMIT and difference.name not in names
            case _:
                outcome = next(problem for problem in problems if isinstance(problem, str))
        claim = self._text(f"`{first}` and `{second}` end as neither order of them does: {outcome}")
        moment = "paused before" if self._overlap.has_paused else "awaited something after"
        cause = self._text(f"`{second}` ran while `{first}` {moment} it {access.text}")
        fix = _OWN_FILES if access.is_file else INSIDE_STEPS
        location = self._run.world.checker.locations.get(first, "")
        if has_fair_winners or self._has_whole_transactions():
            return Tip("interleaving", name, f"{claim}, when {cause}", fix, location, subject)
        values = tuple(("unexpected", self._text(excerpt(row))) for row in rows)
        return Finding("race", subject, f"{claim}\nfault: {cause}", fix + ignore_hint, values=values, location=location)

    def _text(self, text: str) -> str:
        assert self._run.sandbox.view is not None
        return one_line(self._run.sandbox.view.hide_location(text))


def _lasting_differences(actual: FinishedRun, references: list[FinishedRun]) -> list[Difference]:
    """Return the differences at the end, if the runs also differed when the two steps had returned."""
    halfway = []
    for run in (actual, *references):
        if run.overlap is None or run.overlap.state is None:
            return []
        halfway.append(evolve(run, state=run.overlap.state, outputs=None, published=None))
    return outcome_differences(actual, references) if outcome_differences(halfway[0], halfway[1:]) else []


def _unexpected(difference: Difference, others: list[Difference]) -> list[str]:
    """Return the first few rows or lines of a part that one of the orders does not leave."""
    items = difference.actual.items - difference.expected.items
    for other in (other for other in others if other.name == difference.name):
        items |= other.actual.items - other.expected.items
    return [] if difference.is_damaged else sorted(items)[:3]
