"""Recordings for `graft replay`, built from a run's steps, history and results.

A recording covers one generation, with each step's final outcome (see `graft.use_cases.simulation.recorded_history`).
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Final

from attrs import evolve
from msgspec.structs import replace

from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import EventView, RunView, StepResult, StepView, active_ms
from graft.plan import ErrorRecord, Plan, encode
from graft.plan.actions import TASK_KINDS
from graft.plan.added_nodes import GROUP
from graft.plan.error_types import PREEMPTED, is_class_pattern, is_definite
from graft.reasons import parse_reason
from graft.sim.flow.interfaces import KnownOutcome
from graft.sim.flow.replay import NO_ANSWER, RecordedAttempt, RunRecording
from graft.sim.flow.steps import failed
from graft.statuses import (
    CHECK_DELAYED,
    EARLIER_GENERATION,
    FAILED_UNCHECKED,
    FINAL,
    LOST_MEMBER,
    NOT_SELECTED,
    ORPHAN_STOPPED,
    REUSED,
)
from graft.use_cases.explanations.outline import plan_path, run_nodes
from graft.use_cases.simulation.recorded_history import (
    CHECK,
    MICROSECONDS_PER_MS,
    StepHistories,
    checked_path,
    is_leaf,
    needs_intervention,
    recorded_operations,
    step_histories,
)
from graft.worker.assignment import Outcome

UNBOUNDED_BACKOFF_MS: Final = 2**40  # an unfinished backoff; the engine clamps it to the step's `max`
UNFINISHED_ATTEMPT: Final = RecordedAttempt(None, Outcome("lost"))


async def read_recording(source: RunReader, view: RunView, *, with_results: bool = True) -> RunRecording:
    """Read everything needed to replay a run. Fetching the results dominates the cost."""
    steps = {step.path: step for step in walk_steps(view.steps)}
    adding = {entry.path: _as_returned(entry.plan) for entry in view.added}
    results = {
        path: await source.step(view.run_id, path)
        for path, step in steps.items()
        if with_results and step.has_out and _needs_result(step) and (is_leaf(step) or path in adding)
    }
    history = list(await source.events(view.run_id))
    by_path = step_histories(history, steps)
    operations = recorded_operations(view, history, by_path, results)
    reader = _StepReader(view, results, adding, by_path, list(operations))
    roots = {node.name: ordinal for ordinal, node in enumerate(view.plan.root.nodes)}
    reused = {roots[path]: results[path].out for path in roots if path in results and steps[path].reason == REUSED}
    answers = {path: end for path in steps if (end := reader.answer(path)) is not None}
    computed = {*adding, *(path for path, end in answers.items() if end is NO_ANSWER)}
    return RunRecording(
        view=view,
        arrived_at=history[0].at if history else view.started_at,
        attempts={path: ends for path in {**steps, **by_path} if (ends := tuple(reader.attempts(path)))},
        answers=answers,
        operations=tuple(operations.values()),
        results={path: entry.out for path, entry in results.items() if entry.out is not None and path not in computed},
        reused=tuple((ordinal, out) for ordinal, out in reused.items() if out is not None),
        excluded=tuple(roots[path] for path in roots if path in steps and steps[path].reason == NOT_SELECTED),
        slots=_slots(steps, history),
    )


def _needs_result(step: StepView) -> bool:
    """Return whether a replay needs the step's recorded result rather than recomputing it."""
    return step.kind in TASK_KINDS or step.kind == "wait" or step.reason == REUSED


def _as_returned(plan: Plan) -> bytes:
    """Encode dynamically added nodes as their step originally returned them."""
    return encode(evolve(plan, blocks=(evolve(plan.blocks[0], nodes=plan.blocks[GROUP].nodes), *plan.blocks[1:])))


def _slots(steps: Mapping[str, StepView], history: Iterable[EventView]) -> tuple[tuple[str, int], ...]:
    """Return the peak number of concurrent attempts, per kind and in total."""
    running, peaks = dict[str, str](), Counter[str]()
    for event in history:
        running.pop(event.path, None)
        if event.what == "running" and event.attempt and event.path in steps:
            running[event.path] = steps[event.path].kind
            peaks |= Counter(running.values())
            peaks["*"] = max(peaks["*"], len(running))
    return tuple(sorted(peaks.items())) or (("*", 1),)


class _StepReader:
    """A reader of step outcomes. `adding` holds the plans that steps added, and `operations` the sorted `seq`s."""

    def __init__(
        self,
        view: RunView,
        results: Mapping[str, StepResult],
        adding: Mapping[str, bytes],
        history: StepHistories,
        operations: Sequence[int],
    ) -> None:
        self._steps, self._idle = {step.path: step for step in walk_steps(view.steps)}, view.idle
        self._nodes = run_nodes(view)
        self._results, self._adding, self._history, self._operations = results, adding, history, operations

    def attempts(self, path: str) -> Iterator[RecordedAttempt]:
        """Yield the outcome of each attempt at a step."""
        events = self._history.get(path, ())
        starts = [at for at, event in enumerate(events) if event.what == "running" and event.attempt]
        for at, until in zip(starts, [*starts[1:], len(events)], strict=False):
            if until == len(events) and path in self._adding:
                yield self._adding_attempt(events[at])
            else:
                attempt = self._attempt(events[at], events[at + 1 : until + 1])
                before = takewhile(lambda event: event.what not in (*FINAL, "running"), reversed(events[:at]))
                was_delayed = any(event.reason == CHECK_DELAYED for event in before)
                yield from self._unless_superseded(events[at], evolve(attempt, was_delayed=was_delayed))
        if not starts and path in self._results:  # the result was cached or reused
            yield RecordedAttempt(0, Outcome("succeeded", self._results[path].out, source=self._steps[path].reason))

    def _unless_superseded(self, start: EventView, attempt: RecordedAttempt) -> Iterator[RecordedAttempt]:
        """Drop a check that was repeated after a lost attempt had stopped, and make one inconclusive that never was.

        No member is lost in a replay, so the engine would accept their answers.
        """
        if checked_path(start.path, self._steps) is not None:
            later = (event for event in self._history.get(start.path.removesuffix(CHECK), ()) if event.seq > start.seq)
            reasons = [event.reason for event in takewhile(lambda event: event.what == "uncertain", later)]
            if ORPHAN_STOPPED in reasons:
                return
            if reasons and parse_reason(reasons[0]).kind == "member_may_still_run":
                attempt = evolve(attempt, outcome=Outcome("failed", error=ErrorRecord(LOST_MEMBER, reasons[0])))
        yield attempt

    def _attempt(self, start: EventView, later: Sequence[EventView]) -> RecordedAttempt:
        """Reconstruct an attempt from its start event and the step's events up to the next attempt."""
        is_stopped = bool(later) and later[0].what == "cancelling"
        if len(later) == is_stopped:
            return UNFINISHED_ATTEMPT
        end, *rest = later[is_stopped:]
        if (outcome := self._outcome(end, is_stopped=is_stopped)) is None:
            return UNFINISHED_ATTEMPT
        is_lost = outcome.status == "lost"  # detected only when the run resumes
        took = active_ms(start.at, end.at, self._idle) if is_lost else max(0, end.at - start.at)
        following = next((event for event in rest if event.what != "uncertain"), None)
        waits = 0 if following is None else active_ms(end.at, following.at, self._idle)
        if end.what == "uncertain" and outcome.status == "failed" and outcome.error and is_definite(outcome.error.type):
            outcome = self._as_lost_response(outcome, following)
        if outcome.status == "failed" and all(event.reason != FAILED_UNCHECKED for event in rest):
            # No check followed this failure, so the replay must not run one either.
            outcome = replace(outcome, had_no_effect=True)
        if end.what == "backing_off":
            continues = following is not None and following.what not in FINAL
            outcome = replace(outcome, retry_after_ms=waits if continues else UNBOUNDED_BACKOFF_MS)
        helped = max(0, following.at - end.at) if following is not None and needs_intervention(end) else 0
        return RecordedAttempt(
            took * MICROSECONDS_PER_MS, outcome, bisect_left(self._operations, end.seq), helped, is_stopped
        )

    def _as_lost_response(self, outcome: Outcome, verdict: EventView | None) -> Outcome:
        """Return the outcome of an exception that made its step uncertain. A negative check may have delivered it."""
        if verdict is not None and (
            verdict.what in ("failed", "backing_off") or parse_reason(verdict.reason).kind == "gave_up"
        ):
            outcome = self._outcome(verdict, is_stopped=False) or outcome
        return replace(outcome, is_in_doubt=True)

    def _adding_attempt(self, start: EventView) -> RecordedAttempt:
        """Reconstruct an attempt that added nodes. It succeeds when they start, although its step finishes later."""
        path, result = start.path, self._results.get(start.path, StepResult("succeeded", b"null", None))
        below = [events[0] for other, events in self._history.items() if other.startswith(f"{path}/")]
        end = min(below, key=lambda event: event.seq, default=self._history[path][-1])
        outcome = Outcome("succeeded", result.out, state=result.gave, adds=self._adding[path])
        return RecordedAttempt(
            max(0, end.at - start.at) * MICROSECONDS_PER_MS, outcome, bisect_left(self._operations, end.seq)
        )

    def _result(self, event: EventView) -> StepResult:
        """Return a successful step's result. A check's result is stored only if it became that of its step."""
        if checked_path(event.path, self._steps) is not None:
            following = next((later for later in self._history[event.path] if later.seq > event.seq), None)
            if following is not None and following.reason == CHECK_DELAYED:
                return StepResult("succeeded", b"false", None)
            changes = self._history.get(event.path.removesuffix(CHECK), ())
            verdict = next((change for change in changes if change.seq > event.seq), None)
            if verdict is not None and parse_reason(verdict.reason).kind == "check_inconclusive":
                return StepResult("succeeded", b"null", None)
            if verdict is not None and not (
                verdict.what == "succeeded" and parse_reason(verdict.reason).kind == "check_verdict"
            ):
                return StepResult("succeeded", b"false", None)
        return self._results.get(event.path, StepResult("succeeded", None, None))

    def _outcome(self, event: EventView, *, is_stopped: bool) -> Outcome | None:
        """Return an attempt's outcome, or None if it was stopped."""
        step = self._steps.get(event.path)
        if event.what == "succeeded":
            result = self._result(event)
            return Outcome("succeeded", result.out, state=result.gave, source=event.reason)
        if is_stopped:
            return None
        if event.what in ("skipped", "cancelled"):
            reason = parse_reason(event.reason).message
            return Outcome("skipped" if event.what == "skipped" else "cancelled", error=ErrorRecord("skipped", reason))
        if parse_reason(event.reason).kind == "not_ready":
            return Outcome("deferred", error=ErrorRecord("deferred", parse_reason(event.reason).detail))
        if event.what == "queued" and parse_reason(event.reason).heading != PREEMPTED:
            return Outcome("lost")
        if event.what in FINAL and step is not None and step.error is not None:
            # No policy repeats a `once` step that has lost a response, even if a user has resolved it since.
            node = self._nodes.get(plan_path(event.path))
            return Outcome(
                "timed_out" if event.what == "timed_out" else "failed",
                error=step.error,
                is_permanent=node is not None and node.effect == "once",
                is_in_doubt=step.is_unresolved,
            )
        outcome = _failure(event.reason)
        if event.what == "backing_off" or parse_reason(event.reason).kind == "gave_up":
            return self._as_retried(event.path, outcome)
        return outcome

    def _as_retried(self, path: str, outcome: Outcome) -> Outcome:
        """Make a step's retry policy match an exception as it did in the run. The history lacks its base classes."""
        node = self._nodes.get(plan_path(path))
        error = outcome.error
        if node is None or node.retry is None or error is None or error.matches(node.retry.on):
            return outcome
        if not error.type.startswith("python."):
            return outcome
        if error.type == "python.ExceptionGroup":  # It lacks the members too.
            return replace(outcome, error=evolve(error, members=(ErrorRecord(node.retry.on[0], ""),)))
        return replace(outcome, error=evolve(error, classes=tuple(filter(is_class_pattern, node.retry.on))))

    def answer(self, path: str) -> KnownOutcome | None:
        """Return the response to an approval or signal step, or None if it never waited for one."""
        waiting_since, answer = None, None
        for event in self._history.get(path, ()):
            if event.what == "waiting" and parse_reason(event.reason).awaits_answer:
                waiting_since, answer = event.at, NO_ANSWER
            elif waiting_since is not None and event.what in ("succeeded", "failed"):
                value = self._results[path].out if path in self._results else None
                return KnownOutcome(
                    (event.at - waiting_since) * MICROSECONDS_PER_MS, Outcome("succeeded", value, source=event.reason)
                )
            elif event.what != "answered":
                waiting_since = None
        return answer


def _failure(reason: str) -> Outcome:
    """Reconstruct the outcome of a non-final attempt. The history stores only its error type and title."""
    if reason == EARLIER_GENERATION:
        return Outcome("lost", error=ErrorRecord("retried", reason))
    parsed = parse_reason(reason)
    kind, title = parsed.error
    if parsed.kind == "gave_up":
        return failed(kind if parsed.subkind == "exhausted" else "lost")
    return failed("lost" if kind == LOST_MEMBER else kind, title)
