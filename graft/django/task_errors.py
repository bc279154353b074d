"""The `errors` of a Django task's result: one for each failed execution.

A run keeps only its latest error, with a summary of the traceback. So a worker emits each exception to the run's
stream, which is recorded before the outcome, is redacted, and is deleted with the run. The run's history decides which
executions have failed, and the stream only adds their details. A timeout has none.
"""

from __future__ import annotations

import traceback
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Final, NamedTuple

import msgspec

from graft.api.runs import EventView, RunView
from graft.plan import ErrorRecord
from graft.reasons import parse_reason
from graft.sdk.calls import session_at
from graft.sdk.waiters import BLOCKING, complete
from graft.statuses import FINAL
from graft.use_cases.connections.location import Location
from graft.usercode.raised_exceptions import as_raised
from graft.utilities.safe_text import shorten

ENGINE_ERROR: Final = "graft.RunFailed"  # the class of a failure without a recorded exception, such as a timeout
MAX_TRACEBACK_BYTES: Final = 48 << 10  # as JSON, which leaves room in a chunk for the other fields and for redaction
_FAILED: Final = ("failed", "timed_out")


class Failure(NamedTuple):
    """The fields of a `TaskError`, which is another class in each framework."""

    exception_class_path: str
    traceback: str


class RaisedError(msgspec.Struct, frozen=True):
    """The stored form of an exception, as a chunk.

    Attributes:
        index: The number of earlier failed executions. Attempt numbers would repeat after a manual retry.
        type: The error type with which the run's history names the exception.
    """

    index: int
    type: str
    exception_class_path: str
    traceback: str


def describe_exception(error: BaseException, index: int) -> RaisedError:
    """Return the stored form of the exception that an execution has raised."""
    text = "".join(traceback.format_exception(error))
    limit = MAX_TRACEBACK_BYTES
    while len(msgspec.json.encode(shorten(text, limit))) > MAX_TRACEBACK_BYTES:
        limit = limit * 3 // 4
    class_path = f"{type(error).__module__}.{type(error).__qualname__}"
    return RaisedError(index, f"python.{type(as_raised(error)).__name__}", class_path, shorten(text, limit))


class History:
    """The executions of a Django task's run. Creating it reads the run's events, and raises GraftError."""

    def __init__(self, location: Location, run_id: str) -> None:
        self._session = session_at(location, BLOCKING, is_app=True)
        self._run_id = run_id
        self._events = [event for event in complete(self._session.events(run_id, 0, False)) if event.path]

    def starts(self) -> list[EventView]:
        """Return the start of each execution, except where a release could not take the run."""
        return [
            event
            for event, following in pairwise([*self._events, None])
            if event is not None and event.what == "running" and not _is_refusal(following)
        ]

    def failures(self, run: RunView | None = None) -> list[Failure]:
        """Return the error of each failed execution, and then any other with which `run` has ended."""
        ends = list(_failed_ends(self._events))
        summaries = [Failure(ENGINE_ERROR, end.reason) for end in ends]
        if run is not None and run.status in FINAL and run.status != "succeeded":
            has_ended_by_itself = bool(ends) and ends[-1] is self._events[-1] and ends[-1].what in _FAILED
            if has_ended_by_itself:
                summaries.pop()
            summaries.append(_final_failure(run))
        if ends:
            for raised in self._raised_errors():
                # An execution may have been lost, or have timed out, after it emitted its exception.
                if 0 <= raised.index < len(ends) and raised.type in ends[raised.index].reason:
                    summaries[raised.index] = Failure(raised.exception_class_path, raised.traceback)
        return summaries

    def _raised_errors(self) -> Iterator[RaisedError]:
        after = 0
        while True:
            page = complete(self._session.stream(self._run_id, after, False))
            for item in page.items:
                # This skips resets, and what an `around_step` function has emitted.
                with suppress(msgspec.ValidationError):
                    yield msgspec.convert(item.data, RaisedError)
            after = page.next_after(after)
            if after >= page.end or not page.items:
                return


def _is_refusal(event: EventView | None) -> bool:
    if event is None:
        return False
    reason = parse_reason(event.reason)
    return reason.subkind == "parked_by_release" or reason.kind == "moved"


def _failed_ends(events: Sequence[EventView]) -> Iterator[EventView]:
    """Yield the event with which each failed execution has ended. One that was lost with its worker has not failed."""
    for previous, event in pairwise(events):
        is_retried = event.what == "backing_off" and parse_reason(event.reason).kind != "not_ready"
        is_exhausted = event.what == "waiting" and parse_reason(event.reason).subkind == "exhausted"
        if previous.what in ("running", "cancelling") and (is_retried or is_exhausted or event.what in _FAILED):
            yield event


def _final_failure(run: RunView) -> Failure:
    title = parse_reason(run.reason).with_status(run.status)
    error = run.error.representative() if run.error else ErrorRecord(run.status, title)
    class_path = error.classes[0].removeprefix("python.").replace(":", ".") if error.classes else ENGINE_ERROR
    return Failure(class_path, _format_record(error))


def _format_record(error: ErrorRecord) -> str:
    causes = (f"Caused by {_format_record(cause)}" for cause in error.cause)
    return "\n".join(filter(None, (error.title, error.detail, *causes))).strip()
