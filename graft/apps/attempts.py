"""The attempts that a worker has received, apart from the stream (`graft.apps.session`) that carries their reports.

This is the driver of `graft.apps.lifecycle`, which makes the decisions.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol, assert_never

import trio
from attrs import Factory, define, field
from msgspec.structs import replace

from graft.apps import logger
from graft.apps.files import WorkerFiles
from graft.apps.lifecycle import AttemptLifecycle, Effect, Event
from graft.ids import KeyParts, StepKey
from graft.plan import ErrorRecord
from graft.plan.apps import AppRelease
from graft.plan.artifacts import stored_hashes
from graft.platform.clocks import boottime
from graft.transport.responses import PROXY_HINT
from graft.utilities.caches import BoundedDict
from graft.worker.assignment import Assignment, CacheHit, Outcome, retries_by_name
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
    "The step %s in run %s is asked to stop, because no member has responded for %g s, and it has a limited pool, an "
    "undo, or a key such as that of a schedule. If it finishes without noticing, its result still counts."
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
    is_withdrawn: bool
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
    """An attempt that is running or unsettled, with its files and the reports other than its outcome."""

    lifecycle: AttemptLifecycle
    session: MemberStream | None  # the stream on which a member waits for its outcome
    number: int  # on that stream
    assignment: Assignment
    terms: app_wire.Terms | None
    inputs: set[str]  # the hashes of the stored files that it may read
    large_values: Iterable[str]  # those of them that are values
    started_at: float  # Unix time
    confirmed_at: float = 0.0  # the `MemberStream.confirmed_at` of its previous stream
    resets: int = 0  # the number of streams that were reset while they carried its outcome
    outputs: set[str] = Factory(set)  # the hashes of the files that it has stored
    chunks: list[Sequence[bytes]] = Factory(list)  # all that it has emitted, in batches that fit in a message
    progress: ProgressNote | None = None
    on_cache_response: Callable[[CacheHit | None], None] | None = None
    downloading: trio.CancelScope = Factory(trio.CancelScope)
    _lines: deque[bytes] = Factory(deque)  # new lines of its log, which any thread may append to
    _held_log: bytearray = Factory(bytearray)
    _is_discarding_lines: bool = False
    _trio_token: trio.lowlevel.TrioToken = Factory(trio.lowlevel.current_trio_token)

    @property
    def identity(self) -> Identity:
        return self.assignment.key, self.assignment.token

    @property
    def has_large_outcome(self) -> bool:
        """True if it reports a result with files or a large value."""
        result = self.lifecycle.result
        if result is None or self.lifecycle.report != "result":
            return False
        size = sum(len(data) for data in (result.value, result.state, result.adds) if data)
        return bool(self.outputs) or size > LARGE_OUTCOME_BYTES

    def late_result(self) -> app_wire.Returned | None:
        """Return the report of a success for a `once` step that has no attempt, if it consists of a small value."""
        if (value := self.lifecycle.late_value) is None:
            return None
        return app_wire.Returned(*self.identity, self.assignment.run_id, self.assignment.run_started_ms, value)

    def release_code(self) -> None:
        """Note the files of an attempt whose code has ended, and drop its callbacks."""
        result = self.lifecycle.result
        assert result is not None, "the attempt is still running"
        # The callbacks refer to the attempt. That cycle would leave its values to the app's garbage collector.
        self.assignment = self.assignment.without_callbacks()
        payloads = (result.value, result.artifacts, result.state, result.adds)
        self.outputs = {sha256 for data in payloads if data for sha256 in stored_hashes(data)} - self.inputs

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
    ended: BoundedDict[Identity, app_wire.Returned | None] = Factory(lambda: BoundedDict(limit=app_wire.MAX_LISTED))
    changes: trio.lowlevel.ParkingLot = Factory(trio.lowlevel.ParkingLot)  # an attempt or a session has ended
    is_leaving: bool = False
    continuations: Continuations = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.continuations = Continuations(
            self.worker.cancel, lambda: int(1000 * boottime()), self._may_continue, is_remote=True
        )

    def handle(self, attempt: ReceivedAttempt, event: Event, outcome: Outcome | None = None) -> None:
        """Pass an event to an attempt's lifecycle, and carry out its effects."""
        effects = attempt.lifecycle.handle(event, outcome)
        self._index(attempt)
        for effect in effects:
            self._perform(attempt, effect, outcome)

    def _index(self, attempt: ReceivedAttempt) -> None:
        """Bring `running`, `unsettled` and `unclaimed` in line with an attempt's lifecycle."""
        lifecycle = attempt.lifecycle
        identity = attempt.identity
        if not lifecycle.is_running and self.running.get(identity) is attempt:
            del self.running[identity]
            attempt.release_code()
            self.changes.unpark_all()
        if lifecycle.is_unsettled:
            self.unsettled[identity] = attempt
        elif self.unsettled.get(identity) is attempt:
            del self.unsettled[identity]
            self.changes.unpark_all()
        if lifecycle.delivery == "detached":
            self.unclaimed[attempt] = None
        else:
            self.unclaimed.pop(attempt, None)
        if lifecycle.delivery != "attached":
            attempt.detach()

    def _perform(self, attempt: ReceivedAttempt, effect: Effect, outcome: Outcome | None) -> None:
        """Carry out an effect. `outcome` is that of the event that has caused it."""
        session = attempt.session
        match effect:
            case "claim":
                assert session is not None, "the attempt is not attached"
                session.send(app_wire.Claim(attempt.number))
            case "start":
                start = partial(self.worker.start, on_progress=attempt.report_progress)
                self.continuations.start(start, attempt.assignment, partial(self._on_result, attempt))
            case "download":
                assert session is not None, "the attempt is not attached"
                assert outcome is not None, "the attempt lacks no file"
                session.download_inputs(attempt, outcome.lacks)
            case "warn_of_fence":
                assert attempt.terms is not None, "the attempt has no fence"
                logger.warning(FENCED, attempt.assignment.path, attempt.assignment.run_id, attempt.terms.fence_seconds)
            case "fence":
                is_in_thread = self.worker.set_fence(*attempt.identity, is_fenced=True)
                if not is_in_thread:
                    self._perform(attempt, "interrupt", outcome)
            case "lift_fence":
                self.worker.set_fence(*attempt.identity, is_fenced=False)
            case "interrupt":
                self.worker.keep_result(*attempt.identity)
                self._perform(attempt, "cancel", outcome)
            case "cancel":
                attempt.downloading.cancel()
                self.continuations.cancel(*attempt.identity)
            case "send_outcome":
                assert session is not None, "the attempt is not attached"
                session.send_outcome(attempt)
            case "reclaim":
                self.reclaim()
            case "remember_end":
                self.ended[attempt.identity] = None
            case "remember_result":
                self.ended[attempt.identity] = attempt.late_result()
            case "report_end":
                self.report_ended([attempt.identity])
            case _:
                assert_never(effect)

    # Running

    def _on_result(self, attempt: ReceivedAttempt, _: Assignment, result: Outcome) -> None:
        self.handle(attempt, "finished", result)

    def _may_continue(self, call: Assignment) -> bool:
        """Return whether the member that has made a call's offer still waits for its result."""
        lifecycle = self.running[call.key, call.token].lifecycle
        return (
            lifecycle.code == "running"
            and lifecycle.delivery == "attached"
            and not (lifecycle.epoch or self.is_leaving)
        )

    async def fence(self) -> None:
        """Stop exclusive attempts before their grace period can have ended.

        The worker cannot tell an outage of the cluster from a partition, in which their pools would go to other steps.
        """
        while True:
            await trio.sleep(app_wire.HEARTBEAT_SECONDS)
            for attempt in list(self.running.values()):
                if attempt.terms is not None and (limit := attempt.terms.fence_seconds) is not None:
                    silence = trio.current_time() - (attempt.session or attempt).confirmed_at
                    self.handle(attempt, "contact_lost" if silence >= limit else "contact_confirmed")

    def report_abandoned(self, attempt: ReceivedAttempt, is_running: bool) -> None:
        """Report that a function has outlived its attempt, or has since returned."""
        report = app_wire.Abandoned(*attempt.identity, attempt.lifecycle.is_once, is_running)
        for session in self.sessions:
            session.send(report)
        if is_running:
            self.abandoned[attempt.identity] = report
            logger.warning(ABANDONED, attempt.assignment.path, attempt.assignment.run_id)
            return
        self.abandoned.pop(attempt.identity, None)
        # The end of a `once` function is reported together with its result.
        if not attempt.lifecycle.is_once:
            self.ended[attempt.identity] = None
            self.report_ended([attempt.identity])

    # Settling

    def reclaim(self) -> None:
        """Ask the newest member, if there is one, for the attempts that have none."""
        if self.sessions:
            for attempt in list(self.unclaimed):
                self.handle(attempt, "reclaim_sent")
                self.sessions[-1].reclaim(attempt)

    def count_reset(self, attempt: ReceivedAttempt, address: str) -> None:
        """Count a reset. Replace an outcome that never gets through, since another attempt would fare no better."""
        result = attempt.lifecycle.result
        assert result is not None, "the attempt has no result"
        step = attempt.assignment
        attempt.resets += 1
        if attempt.resets == 1:
            logger.warning(RESET, step.path, step.run_id, PROXY_HINT)
        if attempt.resets < MAX_RESETS:
            return
        if result.status == "succeeded":
            title = f"the step finished, but the proxy at {address} refused its result {attempt.resets} times"
            error = ErrorRecord("too_large", title, PROXY_HINT, step.path, step.attempt)
            substitute = Outcome("failed", error=error, is_permanent=not retries_by_name(step.node, error.type))
        else:
            substitute = replace(result, value=None, artifacts=None)
        attempt.outputs = set()
        self.handle(attempt, "undeliverable", substitute)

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
