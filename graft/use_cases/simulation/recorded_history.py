"""Extraction of the events and user operations that a replay follows.

The engine deletes a step's result when a retry or an upgrade reruns it. A replay therefore cannot cover earlier
generations, and uses only the events since each step last started.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, groupby, pairwise, takewhile
from typing import Final

from attrs import evolve

from graft.api.runs import EventView, RunView, StepResult, StepView
from graft.plan.actions import TASK_KINDS
from graft.reasons import parse_reason
from graft.service.queries.run_views import SEQUENCE_BITS
from graft.sim.flow.operations import OperationKind, RecordedOperation, milestone
from graft.statuses import EARLIER_GENERATION, FINAL, LATE_RESULT, NEVER_STARTED, RECLAIMED, STATUSES

MICROSECONDS_PER_MS: Final = 1000  # microseconds per millisecond
CHECK: Final = "/check"

StepHistories = Mapping[str, Sequence[EventView]]


def checked_path(path: str, steps: Mapping[str, StepView]) -> str | None:
    """Return the path of the step that `path` checks, or None if it is not a check."""
    step = steps.get(path.removesuffix(CHECK)) if path.endswith(CHECK) else None
    return step.path if step is not None and step.kind in TASK_KINDS else None


def is_leaf(step: StepView) -> bool:
    """Return whether a step has no children other than its check."""
    return all(checked_path(child.path, {step.path: step}) is not None for child in step.children)


def step_histories(history: Sequence[EventView], steps: Mapping[str, StepView]) -> StepHistories:
    """Return each step's status changes since it last started. A check keeps all its events for that start."""
    histories: dict[str, list[EventView]] = {}
    took: dict[str, int] = {}  # duration (ms) of each step's last attempt before a restart
    for event in history:
        path = event.path
        if not path or event.what not in STATUSES:
            continue
        before = histories.get(path, [])
        # An event after a final status means that the step has restarted, and its earlier result is deleted.
        if not before or (before[-1].what in FINAL and checked_path(path, steps) is None):
            for start, end in pairwise(before):
                if start.what == "running":
                    took[path] = end.at - start.at
            histories[path] = []
            histories.pop(path + CHECK, None)
        checks = histories.get(path + CHECK, [])
        # The attempt was given up as lost and then continued, so a replay must not lose it.
        if event.reason == RECLAIMED or (event.reason == LATE_RESULT and _is_preempted(checks)):
            _omit_loss(histories[path], checks)
        if event.reason != RECLAIMED:
            histories[path].append(event)

    # A `once` step does not restart: it becomes uncertain, because of an attempt that a replay never makes.
    for path in [path for path, events in histories.items() if events and events[0].reason == EARLIER_GENERATION]:
        histories[path] = _without_earlier_generation(histories[path], took.get(path, 0))
        histories[path + CHECK] = [
            entry for entry in histories.get(path + CHECK, ()) if entry.seq > histories[path][0].seq
        ]
    return {
        path: events
        for path, events in histories.items()
        if events and _has_started(steps.get(checked_path(path, steps) or path))
    }


def _is_preempted(checks: Sequence[EventView]) -> bool:
    """Return whether a late result arrived before a step's check had started, or while it was running.

    A running check may still return a verdict. The engine ignored that verdict, so a replay must not follow it.
    """
    if any(check.what == "cancelling" and check.reason == LATE_RESULT for check in checks):
        return True
    return bool(checks) and all(check.what != "running" for check in checks)


def _omit_loss(events: list[EventView], checks: list[EventView]) -> None:
    """Remove the loss of a step's latest attempt, and the checks since then, because its worker has returned."""
    for index in reversed(range(len(events))):
        if events[index].what in ("running", "cancelling"):
            del events[index + 1 :]
            checks[:] = [check for check in checks if check.seq < events[index].seq]
            return


def _without_earlier_generation(events: Sequence[EventView], took_ms: int) -> list[EventView]:
    """Rewrite the history of a step that is uncertain because an earlier generation ran it.

    If the step had not taken effect, it starts normally. Otherwise a synthetic attempt replaces the earlier one: it
    succeeds if the step did, and is lost if the step remained uncertain.
    """
    uncertain = list(takewhile(lambda entry: entry.what == "uncertain", events))
    rest = list(events[len(uncertain) :])
    is_open = not rest or rest[0].what in ("cancelling", "cancelled", "timed_out")
    if not is_open and rest[0].what != "succeeded":
        return rest
    retained = list(events) if is_open else rest
    return [evolve(retained[0], at=retained[0].at - took_ms, what="running", reason="", attempt=1), *retained]


def _has_started(step: StepView | None) -> bool:
    """Return whether a step started in this generation or was carried over from an earlier one."""
    return step is not None and step.status != "pending" and step.reason != NEVER_STARTED


def recorded_operations(
    view: RunView, history: Sequence[EventView], by_path: StepHistories, results: Mapping[str, StepResult]
) -> dict[int, RecordedOperation]:
    """Return the user operations in order, keyed by the `seq` of their first event."""
    kinds = dict(_operation_kinds(history, by_path))
    run_events = [event for event in history if not event.path]
    operations: dict[int, RecordedOperation] = {}
    seen, needs, since = Counter[tuple[str, str]](), dict[str, tuple[str, str, int]](), view.started_at
    for event in sorted(chain(run_events, *by_path.values()), key=lambda entry: entry.seq):
        if (kind := kinds.get(event.seq)) is not None:
            at = _paused_at(view, event.at) if kind == "pause" else event.at
            delay = 0 if kind == "generation" else max(0, at - since) * MICROSECONDS_PER_MS
            value = results[event.path].out if kind == "did" and event.path in results else None
            operations[event.seq] = RecordedOperation(
                kind, event.path, event.reason, tuple(needs.values()), delay, value
            )
            needs, since = {}, at
        if what := milestone(event):
            seen[event.path, what] += 1
            needs[event.path] = (event.path, what, seen[event.path, what])
            since = max(since, _paused_at(view, event.at) if parse_reason(event.reason).is_lost else event.at)
    if view.status not in FINAL:
        operations[history[-1].seq + 1 if history else 0] = RecordedOperation("now", needs=tuple(needs.values()))
    return operations


def _paused_at(view: RunView, at: int) -> int:
    """Return the start of the pause that contains `at`. An interruption is recorded late, by the next process."""
    return next((begin for begin, end in view.idle if begin <= at <= (end or at)), at)


def _operation_kinds(history: Sequence[EventView], by_path: StepHistories) -> Iterator[tuple[int, OperationKind]]:
    """Yield (seq, operation) for the events that a user caused, not in the order of `seq`.

    Every retry or upgrade yields a `generation`. Cancellations and pauses count only since the run was last reopened.
    """
    finishes = [event.seq for event in history[:-1] if not event.path and event.what in FINAL]
    starts = [event.seq for event in history if not event.path and event.what == "running"]
    # Only a finish that a start follows was reopened. The run's current finish must not hide the operations before it.
    previous_finish = max((seq for seq in finishes if starts and seq < starts[-1]), default=0)
    yield from ((seq, "generation") for seq in starts[1:])
    yield from _cancellations_and_pauses(event for event in history if event.seq > previous_finish)
    yield from _interventions(by_path)


def _cancellations_and_pauses(history: Iterable[EventView]) -> Iterator[tuple[int, OperationKind]]:
    """Yield the cancellations, pauses and unpauses. One operation causes many events, so each log entry is a unit."""
    before: dict[str, str] = {}  # the status of each path before the entry
    for _, group in groupby(history, lambda event: event.seq >> SEQUENCE_BITS):
        events = list(group)
        # A cancellation implicitly unpauses the run. Its consequences share its reason, even in later log entries.
        first = next((event for event in events if event.what != "resumed"), events[0])
        if parse_reason(first.reason).kind == "cancelled_by" and before.get(first.path) != "cancelling":
            yield first.seq, "cancel"
        else:
            yield from ((event.seq, "pause") for event in events if event.what == "paused")
            yield from ((event.seq, "unpause") for event in events if event.what == "resumed")
        before |= {event.path: event.what for event in events if event.what in STATUSES}


def _interventions(by_path: StepHistories) -> Iterator[tuple[int, OperationKind]]:
    """Yield the operations that unblocked an uncertain or parked step."""
    for changes in by_path.values():
        for last, event in pairwise(changes):
            if needs_intervention(last) and (kind := _intervention_kind(event)) is not None:
                yield event.seq, kind
            elif event.reason == LATE_RESULT and last.reason != LATE_RESULT and event.path.endswith(CHECK):
                # A late result is replayed as a resolution, which needs the step's check to be cancelled first.
                yield event.seq, "cancel"


def needs_intervention(event: EventView) -> bool:
    """Return whether the event leaves its step uncertain or parked."""
    return event.what == "uncertain" or (event.what == "waiting" and parse_reason(event.reason).kind == "gave_up")


def _intervention_kind(event: EventView) -> OperationKind | None:
    """Return the user operation that unblocked a step, or None if something else did."""
    if parse_reason(event.reason).kind == "check_verdict":
        return None
    if event.what == "succeeded":
        return "did"
    if event.what == "queued":
        return "retry" if parse_reason(event.reason).kind == "retried_by" else "did_not"
    return None
