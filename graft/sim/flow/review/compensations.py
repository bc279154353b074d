"""The compensations that an async flow's own code performs, and the effects that it leaves without one.

Nothing declares that one step compensates another, so that is learned from the runs in which it does. A single run only
reports what it shows. `tips` then finds the effects that are compensated in one run and left in another.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Final

from graft.sim.flow.review.records import (
    AwaitedStep,
    Change,
    Compensation,
    Ending,
    Evidence,
    Item,
    Leftover,
    StateHistory,
)
from graft.sim.flow.review.undos import describe_item
from graft.sim.flow.runs import SimulatedRun
from graft.sim.flow.steps import EffectLedger
from graft.statuses import BAD

_WORD: Final = re.compile(r"\w[\w.@-]*")


class CompensationReview:
    """The review of one run.

    Args:
        awaited: The steps that the run has awaited, in order.
        ledger: The effects of all runs.
        history: The changes of their real steps.
        statuses: The latest status of each step, by path.
    """

    def __init__(
        self, awaited: Sequence[AwaitedStep], ledger: EffectLedger, history: StateHistory, statuses: Mapping[str, str]
    ) -> None:
        self._awaited = awaited
        self._ledger = ledger
        self._final = history.final
        self._statuses = statuses
        self._steps = {step.path: step for step in awaited if step.path in ledger.names}
        # The visible changes that are known to be those of one step, in order.
        self._changes = {
            path: change
            for path, change in history.changes.items()
            if path in self._steps and change.parts and not change.is_shared
        }
        self._effects = {effect.path: effect for effect in ledger.all if effect.path in self._steps}
        # The paths of each step and of its compensation.
        self._pairs = [*self._observed_pairs(), *self._presumed_pairs()]

    def compensations(self) -> Iterator[Compensation]:
        names = self._ledger.names
        for path, by, evidence in self._pairs:
            if names[path] != names[by]:
                yield Compensation(names[path], names[by], evidence)

    def cleaned_up(self) -> list[str]:
        """Return the paths of the steps whose changes an error handler or a `finally` block has reversed."""
        return [path for path, by, evidence in self._pairs if evidence == "reversal" and self._steps[by].handler]

    def _observed_pairs(self) -> Iterator[tuple[str, str, Evidence]]:
        earlier: dict[str, Change] = {}
        for path, change in self._changes.items():
            is_handler = self._steps[path].handler is not None
            reversed_ = [
                other
                for other, before in earlier.items()
                if change.reverses(before) and (is_handler or _only_reverses(change, before))
            ]
            for other in reversed_:
                del earlier[other]
                yield other, path, "reversal"
            if is_handler and not reversed_ and (subject := _subject_of_record(change, earlier)):
                del earlier[subject]
                yield subject, path, "record"
            if not (is_handler or reversed_):
                earlier[path] = change

    def _presumed_pairs(self) -> Iterator[tuple[str, str, Evidence]]:
        """Yield the pairs that the flow's structure suggests, among steps that declare an effect but show none."""
        unseen = {
            path
            for path, effect in self._effects.items()
            if effect.is_declared and effect.node.effect != "pure" and path not in self._changes
        }
        for path, step in self._steps.items():
            handler = step.handler
            if handler is not None and handler.is_cleanup and {path, handler.follows} <= unseen:
                yield handler.follows, path, "block"
        work = [position for position, step in enumerate(self._awaited) if step.does_work]
        if len(work) > 1 and work[-1] - work[-2] > 1:
            first = self._awaited[work[-2]]
            last = self._awaited[work[-1]]
            if last.handler is None and {first.path, last.path} <= unseen:
                yield first.path, last.path, "wait"

    def leftovers(self, run: SimulatedRun, committed: Container[str], delayed: str) -> Iterator[Leftover]:
        """Yield the effects that remain after the run has finished, except those whose keys are `committed`.

        `delayed` is the path of the step that the trial lets the cleanup overtake, or "".
        """
        names = self._ledger.names
        compensated = {path for pair in self._pairs for path in pair[:2]}
        done = [path for path in self._steps if path in self._effects or path in self._changes]
        failed = frozenset(names[path] for path in self._steps if self._statuses.get(path) in BAD)
        done_names = frozenset(names[path] for path in done)
        # The last instance of a step stands for all of them, unless another one was delayed.
        remaining = {
            names[path]: (path, example)
            for path in sorted(done, key=lambda path: path == delayed)
            if path not in compensated and (example := self._remainder(path, committed)) is not None
        }
        for name, (path, example) in remaining.items():
            later = frozenset(names[other] for other in done[done.index(path) + 1 :])
            ending, cause = self._ending(run, path)
            yield Leftover(
                name,
                self._steps[path].location,
                ending,
                cause,
                example,
                done_names,
                later,
                failed,
                has_succeeded=self._statuses.get(path) == "succeeded",
                overtaken_by=self._cleanup_before(path) if path == delayed else frozenset(),
            )

    def _cleanup_before(self, path: str) -> frozenset[str]:
        """Return the names of the steps in handlers that took effect before a step did."""
        earlier = takewhile(lambda other: other != path, self._effects)
        return frozenset(self._ledger.names[other] for other in earlier if self._steps[other].handler)

    def _remainder(self, path: str, committed: Container[str]) -> str | None:
        """Describe what remains of a step's effect. Return "" if that is not visible, and None if nothing does."""
        effect = self._effects.get(path)
        if self._ledger.nodes[self._ledger.names[path]].undo is not None or (effect and effect.key in committed):
            return None
        if (change := self._changes.get(path)) is None:
            return "" if effect is not None and effect.is_declared else None
        return next((describe_item(item, change) for item in change.remaining(self._final)), None)

    def _ending(self, run: SimulatedRun, path: str) -> tuple[Ending, str]:
        """Return how a run that has left the effect of a step came to its end."""
        failed = [step for step in self._awaited if self._statuses.get(step.path) in BAD]
        cancelled = [step for step in self._awaited if self._statuses.get(step.path) == "cancelled"]
        if run.status == "cancelled":
            stopped = [step for step in self._awaited if step.is_stopped]
            return "cancellation", "the run is cancelled" + "".join(f" during {_label(step)}" for step in stopped[:1])
        causes = [f"{_label(step)} fails" for step in failed] + [f"{_label(step)} is cancelled" for step in cancelled]
        if run.status == "succeeded":
            return "success", "the run succeeds" + "".join(f" after {cause}" for cause in causes[:1])
        if any(step.path == path for step in failed):
            return "late_error", "it fails after its effect"
        return "failure", causes[0] if causes else "the flow raises an exception"


def _label(step: AwaitedStep) -> str:
    return f"`{step.name}` ({step.location})"


def _only_reverses(change: Change, earlier: Change) -> bool:
    """Return whether a change takes an earlier one back, rather than moving its work on to another status or place."""
    new = {item.part for item in change.added - earlier.removed}
    # Both steps may append to a log.
    logs = {item.part for item in earlier.added} - {item.part for item in (*earlier.removed, *change.removed)}
    return new <= logs


def _subject_of_record(change: Change, earlier: Mapping[str, Change]) -> str:
    """Return the path of the earlier change in the same database or file that shares most values with a new record."""
    values = _values(change)
    shared = {path: len(values & _values(other)) for path, other in reversed(list(earlier.items()))}
    return max((path for path in shared if shared[path]), key=shared.__getitem__, default="")


def _values(change: Change) -> set[Item]:
    return {Item(item.part.partition(":")[0], word) for item in change.added for word in _WORD.findall(item.text)}
