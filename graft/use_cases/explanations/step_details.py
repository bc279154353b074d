"""The details of one step: inputs, attempts, result and log tail.

This module does not import Trio, which read-only commands avoid.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import aclosing, suppress

from attrs import evolve, field, frozen

from graft.api.json_records import walk_steps
from graft.api.logs import TRACEBACK_NOTE, LogLine, is_restart_marker
from graft.api.protocol import RunReader
from graft.api.runs import EventView, RunView, StepProgress, StepResult, StepView
from graft.api.timestamps import iso
from graft.errors import GraftError, UnknownRun
from graft.plan import ErrorRecord
from graft.reasons import parse_reason
from graft.statuses import FINAL

GROUP_LINES = 2000  # lines per step in a log group


async def last_lines(
    engine: RunReader, run_id: str, path: str | None, limit: int, *, since: str = "", without_stream: str = ""
) -> tuple[list[LogLine], int]:
    """Return the last `limit` lines of a step or run, and the total line count. Read errors are ignored."""
    last: deque[LogLine] = deque(maxlen=limit)
    total = 0
    with suppress(GraftError, OSError):
        async with aclosing(engine.logs(run_id, path)) as lines:
            async for line in lines:
                if line.time >= since and line.stream != without_stream:
                    total += 1
                    last.append(line)
    return list(last), total


def _service_stream(step: StepView) -> str:
    """Return the stream that excerpts omit because it holds the output of the step's services, or ""."""
    return "log" if step.kind == "run" else ""


async def failed_attempt_tail(source: RunReader, view: RunView, error: ErrorRecord, limit: int) -> list[str]:
    """Return the log tail of a failed attempt in the current generation. Very long lines are truncated."""
    step = next((step for step in walk_steps(view.steps) if step.path == error.node), None)
    if step is None:
        return []
    since = iso(step.started_at) or ""
    last: deque[str] = deque(maxlen=limit)
    async with aclosing(source.logs(view.run_id, error.node)) as lines:
        async for line in lines:
            if line.attempt == error.attempt and line.time >= since and not line.continues:
                if line.stream == "graft" and line.text == TRACEBACK_NOTE:  # the error shows the frames itself
                    break
                if not is_restart_marker(line) and line.stream != _service_stream(step):
                    last.append(line.text)
    return list(last)


LOG_LINES = 10
ATTEMPT_END_EVENTS = (
    "succeeded",
    "failed",
    "cancelled",
    "timed_out",
    "skipped",
    "backing_off",
    "waiting",
    "uncertain",
    "queued",
)


@frozen
class AttemptView:
    """One attempt. Times are in Unix milliseconds, and `outcome` is empty while it is running.

    Attributes:
        restart: Why the numbering starts again with this attempt, such as `the run was retried by ann`, or "".
    """

    number: int
    started_at: int
    ended_at: int | None = None
    outcome: str = ""
    member: str = ""
    reason: str = ""
    restart: str = ""


@frozen
class StepDetails:
    """The details of a step. `result` is None if the step has not been created yet."""

    view: RunView
    step: StepView
    result: StepResult | None
    attempts: Sequence[AttemptView]
    log: Sequence[LogLine] = field(factory=list)
    progress: StepProgress | None = None  # set for a running step with `heartbeat`


async def fetch_step_details(
    source: RunReader, view: RunView, path: str, updates: Sequence[StepProgress] = (), *, summarize: bool = False
) -> StepDetails:
    step = next(entry for entry in walk_steps(view.steps) if entry.path == path)
    try:
        result = await source.step(view.run_id, path, summarize=summarize)
    except UnknownRun:
        result = None
    events = list(await source.events(view.run_id, step=path))
    lines, _ = await last_lines(source, view.run_id, path, LOG_LINES, without_stream=_service_stream(step))
    progress = next((entry for entry in updates if entry.path == path), None)
    return StepDetails(view, step, result, reconstruct_attempts(events, step), lines, progress)


def describe_retry(event: EventView, run_events: Iterable[EventView]) -> str:
    """Describe the retry of the run that restarted the step at `event`."""
    reasons = [
        change.reason for change in run_events if change.what == "running" and change.reason and change.at <= event.at
    ]
    return f"the run was {reasons[-1]}" if reasons else "the run was retried"


def reconstruct_attempts(
    events: Sequence[EventView], step: StepView, run_events: Sequence[EventView] = ()
) -> list[AttemptView]:
    """Reconstruct a step's attempts from its events, including those of earlier generations."""
    attempts: list[AttemptView] = []
    restart, has_finished = "", False
    for event in events:
        if has_finished and event.what != "caught":
            restart, has_finished = describe_retry(event, run_events), False
        elif event.what == "queued" and parse_reason(event.reason).kind == "retried_by":
            restart = f"the step was {event.reason}"
        has_finished |= event.what in FINAL
        if event.what == "running" and event.attempt:
            member = parse_reason(event.reason).member
            attempts.append(AttemptView(event.attempt, event.at, member=member, restart=restart if attempts else ""))
            restart = ""
        elif attempts and not attempts[-1].outcome and event.what in ATTEMPT_END_EVENTS:
            attempts[-1] = evolve(attempts[-1], ended_at=event.at, outcome=event.what, reason=event.reason)
    if attempts and not attempts[-1].member and step.member:
        attempts[-1] = evolve(attempts[-1], member=step.member)
    return attempts
