"""The attempts that a worker has received, apart from the stream (`graft.apps.session`) that carries their reports.

An attempt is *running* until its code has ended, and *unsettled* until the cluster has committed or refused its
outcome. Either may end first: a function can outlast the report of its timeout, and an outcome can wait for a member.

When a stream ends, its unsettled attempts are reclaimed on the next. Those that came without `Terms`, such as the
functions of flows, are cancelled instead. They count as settled as soon as their outcome is sent.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

import trio
from attrs import Factory, define, field
from msgspec.structs import replace

from graft.apps import logger
from graft.apps.files import WorkerFiles
from graft.ids import KeyParts, StepKey
from graft.plan import ErrorRecord
from graft.plan.apps import NO_WORKER, WORKER_LEFT, AppRelease
from graft.plan.artifacts import stored_hashes
from graft.platform.clocks import boottime
from graft.statuses import LOST_MEMBER, SUSPENDED
from graft.transport.channel import PROXY_HINT
from graft.worker.assignment import Assignment, CacheHit, Outcome
from graft.worker.continuations import Continuations
from graft.worker.heartbeat import ProgressNote
from graft.worker.hosts import app_wire, wire
from graft.worker.logs.store import StepLog
from graft.worker.worker import Worker

MAX_UNSENT_LOG_BYTES: Final = 32 << 20  # while more than this is waiting to be sent, log lines are discarded
MAX_HELD_LOG_BYTES: Final = 1 << 20  # the same for one attempt without a stream
LARGE_OUTCOME_BYTES: Final = 64 << 10  # a smaller outcome is never blamed for a reset
MAX_RESETS: Final = 5  # of streams that carry one outcome; a proxy also resets a stream when its member dies

FENCED: Final = (
    "The step %s in run %s is cancelled, because it has a pool, a key or an undo, and no member has responded for %g s."
)
RESET: Final = "The stream was reset while it carried the result of the step %s in run %s. Note that %s."

ABANDONED: Final = (
    "The step %s in run %s was stopped, but its function has not returned. Until it does, it occupies a slot, and its "
    "retry and undo wait. `graft worker --processes` can stop such a task."
)

Identity = tuple[StepKey, int]  # a step and the fencing token that the attempt started with


class MemberStream(Protocol):
    """A stream to a member: see `graft.apps.session`."""

    confirmed_at: float
    registered: trio.Event
    released: trio.Event

    @property
    def unsent_bytes(self) -> int: ...

    def send(self, message: wire.Message) -> None: ...

    def send_outcome(self, attempt: ReceivedAttempt) -> None: ...

    def reclaim(self, attempt: ReceivedAttempt) -> None: ...

    def download_inputs(self, attempt: ReceivedAttempt, missing: str) -> None: ...

    def say_goodbye(self) -> None: ...


@define(eq=False)
class ReceivedAttempt:
    """An attempt that is running or unsettled."""

    session: MemberStream | None  # the stream on which a member waits for its outcome
    number: int  # on that stream
    assignment: Assignment
    terms: app_wire.Terms | None
    inputs: set[str]  # the hashes of the stored files that it may read
    large_values: Iterable[str]  # those of them that are values
    started_at: float  # Unix time
    confirmed_at: float = 0.0  # the `MemberStream.confirmed_at` of its previous stream
    epoch: int = 0  # the number of requests to reclaim it
    resets: int = 0  # the number of streams that were reset while they carried its outcome
    result: Outcome | None = None  # how its code has ended
    outcome: Outcome | None = None  # what is reported, which differs if it was given up before that
    outputs: set[str] = Factory(set)  # the hashes of the files that it has stored
    chunks: list[Sequence[bytes]] = Factory(list)  # all that it has emitted, in batches that fit in a message
    progress: ProgressNote | None = None
    on_cache_response: Callable[[CacheHit | None], None] | None = None
    downloading: trio.CancelScope = Factory(trio.CancelScope)
    is_claiming: bool = False  # it is `once`, and waits for permission to start
    is_stopping: bool = False  # it was cancelled, for whatever reason
    is_cancelled: bool = False  # by the member
    is_refused: bool = False  # no member is going to record `outcome`
    stop_reason: str = "its worker left"  # if the worker itself has cancelled it
    _lines: deque[bytes] = Factory(deque)  # new lines of its log, which any thread may append to
    _held_log: bytearray = Factory(bytearray)
    _is_discarding_lines: bool = False
    _trio_token: trio.lowlevel.TrioToken = Factory(trio.lowlevel.current_trio_token)

    @property
    def identity(self) -> Identity:
        return self.assignment.key, self.assignment.token

    @property
    def is_once(self) -> bool:
        return self.assignment.node.effect == "once"

    @property
    def has_large_outcome(self) -> bool:
        """True if it reports a result with files or a large value."""
        result = self.result
        if result is None or result is not self.outcome:
            return False
        size = sum(len(data) for data in (result.value, result.state, result.adds) if data)
        return bool(self.outputs) or size > LARGE_OUTCOME_BYTES

    def count_reset(self, address: str) -> None:
        """Count a reset. Replace an outcome that never gets through, since another attempt would fare no better."""
        assert self.result is not None, "the attempt has no result"
        step = self.assignment
        self.resets += 1
        if self.resets == 1:
            logger.warning(RESET, step.path, step.run_id, PROXY_HINT)
        if self.resets < MAX_RESETS:
            return
        if self.result.status == "succeeded":
            title = f"the step finished, but the proxy at {address} refused its result {self.resets} times"
            error = ErrorRecord("too_large", title, PROXY_HINT, step.path, step.attempt)
            self.result = Outcome("failed", error=error, is_permanent=True)
        else:
            self.result = replace(self.result, value=None, artifacts=None)
        self.outcome = self.result
        self.outputs = set()

    def late_result(self) -> app_wire.Returned | None:
        """Return the report of a success for a `once` step that has no attempt, if it consists of a small value."""
        result = self.result
        if not self.is_once or result is None or result.status != "succeeded" or result.value is None:
            return None
        if result.state or result.stored_hashes() or len(result.value) > app_wire.MAX_RETURNED_BYTES:
            return None
        return app_wire.Returned(*self.identity, self.assignment.run_id, self.assignment.run_started_ms, result.value)

    def lost(self, type: str, title: str) -> Outcome:
        return Outcome("lost", error=ErrorRecord(type, title, "", self.assignment.path))

    def unstarted(self) -> Outcome:
        return self.lost(NO_WORKER, "its worker did not start the step")

    def left_behind(self) -> Outcome:
        if self.is_once:
            return self.lost(LOST_MEMBER, "its worker left while the step was still running")
        return self.lost(WORKER_LEFT, "its worker left")

    def detach(self) -> None:
        """Stop reporting on the current stream."""
        if self.session is not None:
            self.confirmed_at = self.session.confirmed_at
        self.session = None
        self.answer_lookup(None)

    def resume(self, session: MemberStream, number: int, recorded_chunks: int) -> None:
        """Continue on another stream, and send the reports that the cluster may lack."""
        self.session = session
        self.number = number
        for batch in self.chunks:
            if unrecorded := batch[recorded_chunks:]:
                session.send(wire.Chunks(number, list(unrecorded)))
            recorded_chunks = max(0, recorded_chunks - len(batch))
        if self.progress is not None:
            self.report_progress(self.progress)
        self.send_log()

    # The callbacks of its code

    def emit(self, chunks: Sequence[bytes]) -> None:
        if self.terms is not None:
            self.chunks.append(chunks)
        if self.session is not None:
            self.session.send(wire.Chunks(self.number, list(chunks)))

    def report_progress(self, progress: ProgressNote) -> None:
        self.progress = progress
        if self.session is not None:
            self.session.send(wire.Heartbeat(self.number, progress.text, progress.at, progress.value))

    def look_up(self, key: KeyParts, on_response: Callable[[CacheHit | None], None]) -> None:
        """Look up a cached result. Without a member, it is a miss."""
        self.on_cache_response = on_response
        if self.session is None:
            self.answer_lookup(None)
        else:
            self.session.send(wire.CacheRequest(self.number, key))

    def answer_lookup(self, hit: CacheHit | None) -> None:
        if (respond := self.on_cache_response) is not None:
            self.on_cache_response = None
            respond(hit)

    def queue_log(self, lines: bytes) -> None:
        """Queue lines of the log. Any thread may call this."""
        self._lines.append(lines)
        with suppress(trio.RunFinishedError):
            self._trio_token.run_sync_soon(self.send_log, idempotent=True)

    def send_log(self) -> None:
        if lines := b"".join([self._lines.popleft() for _ in range(len(self._lines))]):
            self._hold_lines(lines)
        if self.session is not None:
            for offset in range(0, len(self._held_log), app_wire.PIECE_BYTES):
                piece = bytes(self._held_log[offset : offset + app_wire.PIECE_BYTES])
                self.session.send(app_wire.Log(self.number, piece))
            self._held_log.clear()

    def _hold_lines(self, lines: bytes) -> None:
        was_discarding = self._is_discarding_lines
        if self.session is None:
            self._is_discarding_lines = len(self._held_log) >= MAX_HELD_LOG_BYTES
        else:
            self._is_discarding_lines = self.session.unsent_bytes >= MAX_UNSENT_LOG_BYTES
        if not self._is_discarding_lines:
            self._held_log += lines
        elif not was_discarding:
            log = StepLog(None, self.assignment.attempt, forward=self._held_log.extend)
            log.note("some output was discarded, because the connection to the member is down or too slow for it")


@define(eq=False)
class WorkerState:
    """The state that outlasts a session."""

    release: AppRelease
    worker: Worker
    files: WorkerFiles
    sessions: list[MemberStream] = Factory(list)  # the open ones, the newest last
    running: dict[Identity, ReceivedAttempt] = Factory(dict)
    unsettled: dict[Identity, ReceivedAttempt] = Factory(dict)
    unclaimed: dict[ReceivedAttempt, None] = Factory(dict)  # the unsettled attempts that no session is handling
    abandoned: dict[Identity, app_wire.Abandoned] = Factory(dict)  # the functions that have outlived their attempts
    # The most recent `once` or abandoned attempts with their results, the oldest first.
    ended: dict[Identity, app_wire.Returned | None] = Factory(dict)
    changes: trio.lowlevel.ParkingLot = Factory(trio.lowlevel.ParkingLot)  # an attempt or a session has ended
    is_leaving: bool = False
    continuations: Continuations = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.continuations = Continuations(
            self.worker.cancel, lambda: int(1000 * boottime()), self._may_continue, is_remote=True
        )

    # Running

    def start(self, attempt: ReceivedAttempt) -> None:
        start = partial(self.worker.start, on_progress=attempt.report_progress)
        self.continuations.start(start, attempt.assignment, partial(self._on_result, attempt))

    def _may_continue(self, call: Assignment) -> bool:
        """Return whether the member that has made a call's offer still waits for its result."""
        attempt = self.running[call.key, call.token]
        return attempt.session is not None and not (attempt.epoch or attempt.is_stopping or self.is_leaving)

    def cancel(self, attempt: ReceivedAttempt) -> None:
        if attempt.result is not None:
            return
        if attempt.is_claiming:
            self.finish(attempt, attempt.unstarted())
            return
        attempt.is_stopping = True
        attempt.downloading.cancel()
        self.continuations.cancel(*attempt.identity)

    async def fence(self) -> None:
        """Cancel exclusive attempts before their grace period can have ended.

        The worker cannot tell an outage of the cluster from a partition, in which their pools would go to other steps.
        """
        while True:
            await trio.sleep(app_wire.HEARTBEAT_SECONDS)
            for attempt in list(self.running.values()):
                limit = None if attempt.terms is None else attempt.terms.fence_seconds
                silence = trio.current_time() - (attempt.session or attempt).confirmed_at
                if limit is not None and silence >= limit and not attempt.is_stopping:
                    logger.warning(FENCED, attempt.assignment.path, attempt.assignment.run_id, limit)
                    attempt.stop_reason = "its worker lost contact with the cluster"
                    self.cancel(attempt)

    def _on_result(self, attempt: ReceivedAttempt, _: Assignment, result: Outcome) -> None:
        if not result.lacks:
            self.finish(attempt, result)
        elif attempt.session is None:
            self.finish(attempt, attempt.unstarted())
        else:
            attempt.session.download_inputs(attempt, result.lacks)

    def finish(self, attempt: ReceivedAttempt, result: Outcome) -> None:
        """Handle the end of an attempt's code."""
        del self.running[attempt.identity]
        self.changes.unpark_all()
        is_interrupted = attempt.is_stopping and not attempt.is_cancelled
        if is_interrupted and result.status == "cancelled" and result.adds is None:
            result = attempt.lost(WORKER_LEFT, attempt.stop_reason)
        attempt.is_claiming = False
        attempt.result = result
        # The callbacks refer to the attempt. That cycle would leave its values to the app's garbage collector.
        attempt.assignment = attempt.assignment.without_callbacks()
        payloads = (result.value, result.artifacts, result.state, result.adds)
        attempt.outputs = {sha256 for data in payloads if data for sha256 in stored_hashes(data)} - attempt.inputs
        if attempt.identity in self.unsettled:
            self.report(attempt, result)
        else:
            self._conclude(attempt)

    def report_abandoned(self, attempt: ReceivedAttempt, is_running: bool) -> None:
        """Report that a function has outlived its attempt, or has since returned."""
        report = app_wire.Abandoned(*attempt.identity, attempt.is_once, is_running)
        for session in self.sessions:
            session.send(report)
        if is_running:
            self.abandoned[attempt.identity] = report
            logger.warning(ABANDONED, attempt.assignment.path, attempt.assignment.run_id)
            return
        self.abandoned.pop(attempt.identity, None)
        # The end of a `once` function is reported together with its result.
        if not attempt.is_once:
            self.remember_ended(attempt.identity, None)
            self.report_ended([attempt.identity])

    # Settling

    def report(self, attempt: ReceivedAttempt, outcome: Outcome) -> None:
        """Send an outcome, or keep it for the next stream. Only the first of an attempt counts."""
        if attempt.outcome is None:
            attempt.outcome = outcome
            if attempt.session is not None:
                attempt.session.send_outcome(attempt)

    def detach(self, attempt: ReceivedAttempt) -> None:
        """Handle an unsettled attempt whose stream has ended."""
        attempt.detach()
        if attempt.terms is None:
            self.refuse(attempt)
            return
        self.unclaimed[attempt] = None
        if attempt.is_claiming:
            self.cancel(attempt)

    def reclaim(self) -> None:
        """Ask the newest member, if there is one, for the attempts that have none."""
        if self.sessions:
            for attempt in self.unclaimed:
                self.sessions[-1].reclaim(attempt)
            self.unclaimed.clear()

    def refuse(self, attempt: ReceivedAttempt) -> None:
        """Cancel an attempt whose outcome will not be recorded."""
        attempt.is_refused = True
        attempt.detach()
        self.settle(attempt)
        self.cancel(attempt)

    def settle(self, attempt: ReceivedAttempt) -> None:
        """Stop keeping the outcome of an attempt."""
        del self.unsettled[attempt.identity]
        self.changes.unpark_all()
        if attempt.result is not None:
            self._conclude(attempt)

    def _conclude(self, attempt: ReceivedAttempt) -> None:
        """Report the end of a `once` attempt that is neither running nor unsettled."""
        result = attempt.result
        assert result is not None, "the attempt is still running"
        was_reported = attempt.outcome is result and not attempt.is_refused
        # A suspended attempt only asks for more of its journal, and then starts again.
        if not attempt.is_once or (was_reported and result.status == SUSPENDED):
            return
        is_verdict = result.status in ("succeeded", "failed")
        late_result = attempt.late_result()
        if is_verdict and attempt.terms is not None and not (was_reported or attempt.is_refused or late_result):
            # It was given up, and this outcome needs an attempt to be recorded.
            attempt.outcome = result
            self.unsettled[attempt.identity] = attempt
            self.unclaimed[attempt] = None
            self.reclaim()
            return
        # Every new stream repeats these. After a commit, only a restored store needs to learn of the end.
        is_committed = was_reported and attempt.terms is not None
        self.remember_ended(attempt.identity, None if is_committed else late_result)
        if not (was_reported and is_verdict):
            self.report_ended([attempt.identity])

    def remember_ended(self, identity: Identity, result: app_wire.Returned | None) -> None:
        self.ended[identity] = result
        if len(self.ended) > app_wire.MAX_LISTED:
            del self.ended[next(iter(self.ended))]

    def report_ended(self, attempts: Iterable[Identity]) -> None:
        """Report ended attempts to the newest member, if there is one."""
        if not self.sessions:
            return
        without_result = []
        for identity in attempts:
            if (result := self.ended[identity]) is None:
                without_result.append(identity)
            else:
                self.sessions[-1].send(result)
        if without_result:
            self.sessions[-1].send(app_wire.Ended(without_result))
