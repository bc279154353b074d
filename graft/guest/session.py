"""A worker's side of one `Attach` stream, and the attempts that arrived on it.

An attempt settles only on the stream that started it. When that ends, the attempt is cancelled and its outcome is
discarded. Only the result of a `once` attempt is kept, and reported on any later stream.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import AsyncIterable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, Self

import trio
from attrs import Factory, define
from msgspec.structs import replace

from graft.errors import GraftError, StorageError, Unreachable
from graft.guest.files import WorkerFiles
from graft.ids import StepKey
from graft.plan import ErrorRecord
from graft.plan.apps import NO_WORKER, WORKER_LEFT, AppRelease
from graft.plan.artifacts import stored_hashes
from graft.plan.calls import needs_coroutine
from graft.plan.spilled import value_blobs
from graft.statuses import LOST_MEMBER, SUSPENDED
from graft.transport.channel import Channel
from graft.transport.proto import graft_pb2 as pb
from graft.worker.assignment import Assignment, Outcome, without_files
from graft.worker.hosts import app_wire, wire
from graft.worker.hosts.exchange import AttemptReceiver
from graft.worker.logs.store import StepLog
from graft.worker.worker import Worker

logger = logging.getLogger("graft.app")

MAX_UNSENT_LOG_BYTES: Final = 32 << 20  # while more than this is waiting to be sent, log lines are discarded

Identity = tuple[StepKey, int]  # a step and a fencing token


@define(eq=False)
class ReceivedAttempt:
    """An attempt that has not ended, or whose files are being transferred."""

    number: int
    assignment: Assignment
    inputs: set[str]  # the hashes of the stored files that it may read
    large_values: Iterable[str]  # those of them that are values
    started_at: float  # Unix time
    lines: deque[bytes] = Factory(deque)  # its unsent log, which any thread may append to
    is_discarding_lines: bool = False
    downloading: trio.CancelScope = Factory(trio.CancelScope)
    is_claiming: bool = False  # it is `once`, and waits for permission to start
    is_stopping: bool = False  # it was cancelled, for whatever reason
    is_cancelled: bool = False  # by the member

    @property
    def identity(self) -> Identity:
        return self.assignment.key, self.assignment.token

    @property
    def is_once(self) -> bool:
        return self.assignment.node.effect == "once"

    def late_result(self, outcome: Outcome | None) -> app_wire.Returned | None:
        """Return the report of a success for another stream, if it consists of a small value."""
        if outcome is None or outcome.status != "succeeded" or outcome.value is None:
            return None
        if outcome.state or outcome.stored_hashes() or len(outcome.value) > app_wire.MAX_RETURNED_BYTES:
            return None
        return app_wire.Returned(*self.identity, self.assignment.run_id, self.assignment.run_started_ms, outcome.value)

    def lost(self, type: str, title: str) -> Outcome:
        return Outcome("lost", error=ErrorRecord(type, title, "", self.assignment.path))


@define(eq=False)
class WorkerState:
    """The state that outlasts a session."""

    release: AppRelease
    worker: Worker
    files: WorkerFiles
    sessions: list[Session] = Factory(list)  # the open ones, the newest last
    attempts: dict[Identity, ReceivedAttempt] = Factory(dict)  # including those of closed sessions
    # The most recent `once` attempts with their results, the oldest first.
    ended: dict[Identity, app_wire.Returned | None] = Factory(dict)
    changes: trio.lowlevel.ParkingLot = Factory(trio.lowlevel.ParkingLot)  # an attempt or a session has ended
    is_leaving: bool = False

    def remember_ended(self, identity: Identity, result: app_wire.Returned | None) -> None:
        self.ended[identity] = result
        if len(self.ended) > app_wire.MAX_LISTED:
            del self.ended[next(iter(self.ended))]

    def report_ended(self, attempts: Iterable[Identity]) -> None:
        """Report ended `once` attempts to the newest member, if there is one."""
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


class Session:
    """One stream to a member. `on_attached` is called once the member has accepted the worker."""

    def __init__(self, state: WorkerState, channel: Channel, on_attached: Callable[[Session], None]) -> None:
        self.address = channel.address
        self.close_reason = ""
        self.registered = trio.Event()  # the engine knows of its slots, or the stream has ended
        self.released = trio.Event()  # the worker needs another member
        self._state = state
        self._channel = channel
        self._on_attached = on_attached
        self._outbox = app_wire.Outbox()
        self._frames = wire.FrameReader(app_wire.FROM_MEMBER)
        self._receiver = AttemptReceiver(self.send)
        self._attempts: dict[int, ReceivedAttempt] = {}  # those that the member waits for, by number
        self._trio_token = trio.lowlevel.current_trio_token()
        self._nursery: trio.Nursery | None = None  # set while the stream is open
        self._is_attached = False
        self._silence = app_wire.Silence()
        self._lease_seconds = app_wire.SILENCE_SECONDS
        self._heartbeat_at = trio.current_time()
        self._uploading = trio.Lock()
        self._stored, self._upload_responses = trio.open_memory_channel[str](app_wire.UPLOAD_WINDOW)

    def send(self, message: wire.Message) -> None:
        self._outbox.put(wire.frame(message))

    async def run(self, offer: pb.AttachRequest) -> None:
        """Serve the member until the stream ends. Raises GraftError if the worker was never attached."""
        refusal: GraftError | None = None
        try:
            async with (
                self._channel.stream("Workflows", "Attach", _Requests(offer, self._outbox)) as replies,
                trio.open_nursery() as self._nursery,
            ):
                self._nursery.start_soon(self._exchange_heartbeats)
                try:
                    await self._read(replies)
                except GraftError as error:
                    refusal = error
                    self._close(error.message)
        finally:
            self._nursery = None
            self._abandon()
        if not self._is_attached:
            raise refusal or Unreachable(f"{self.address}: {self.close_reason}", address=self.address)

    async def _read(self, replies: AsyncIterable[pb.AttachReply]) -> None:
        async for reply in replies:
            self._silence.reset()
            self.close_reason = reply.close_reason
            if reply.warning:
                logger.warning("%s", reply.warning)
            try:
                messages = self._frames.feed(reply.frames)
            except wire.ProtocolError as error:
                raise GraftError(f"{self.address} sent {error}") from None
            for message in messages:
                self._handle(message)
        self._close("the member closed the stream")

    async def _exchange_heartbeats(self) -> None:
        while True:
            await self._silence.wait_heartbeat()
            if self._silence.seconds >= self._lease_seconds:
                self._close(f"the member sent nothing for {self._silence.seconds:g} s")
            elif self._was_frozen:
                self._close(f"this process was unresponsive for over {app_wire.SILENCE_SECONDS:g} s")
            else:
                self._heartbeat_at = trio.current_time()
                if self._is_attached:
                    self.send(app_wire.Alive())

    @property
    def _was_frozen(self) -> bool:
        """True if the member must have given up, so that the attempts still in the socket may run elsewhere."""
        return trio.current_time() - self._heartbeat_at > app_wire.SILENCE_SECONDS + app_wire.HEARTBEAT_SECONDS

    def _close(self, reason: str) -> None:
        self.close_reason = self.close_reason or reason
        if self._nursery is not None:
            self._nursery.cancel_scope.cancel()

    def _abandon(self) -> None:
        """Cancel the attempts of a stream that has ended."""
        state = self._state
        self._outbox.close()
        self.cancel_attempts()
        self._attempts.clear()
        if self._is_attached:
            state.sessions.remove(self)
            state.worker.limit_slots(None)
            # The member may have received outcomes without recording them.
            state.report_ended(state.ended)
        self.registered.set()
        self.released.set()
        state.changes.unpark_all()

    def _handle(self, message: app_wire.MemberMessage) -> None:
        match message:
            case wire.Start():
                self._receive(message)
            case wire.Cancel(number) if number in self._attempts:
                self._attempts[number].is_cancelled = True
                self._cancel(self._attempts[number])
            case wire.Limit(slots):
                self._state.worker.limit_slots(slots)
            case wire.CacheResponse(_, hit) if hit is not None and stored_hashes(hit.value):
                self._spawn(self._download_cached, message, stored_hashes(hit.value))
            case app_wire.Lease(seconds, warning):
                if warning:
                    logger.warning("%s", warning)
                self._lease_seconds = seconds
                if not self._is_attached:
                    self._attach()
            case app_wire.Registered():
                self.registered.set()
            case app_wire.HandOver():
                self.released.set()
            case app_wire.Claimed(number):
                if (attempt := self._attempts.get(number)) is not None and attempt.is_claiming:
                    attempt.is_claiming = False
                    self._start_unless_frozen(attempt)
            case app_wire.Stored(error):
                self._stored.send_nowait(error)
            case app_wire.FinishedRuns(runs):
                self._spawn(self._remove_scratch, runs)
            case _:
                self._receiver.handle(message)

    def _attach(self) -> None:
        self._is_attached = True
        self._state.sessions.append(self)
        self._state.report_ended(self._state.ended)
        self.send(app_wire.Leave() if self._state.is_leaving else app_wire.Alive())
        self._on_attached(self)

    def _spawn(self, function: Callable[..., object], *arguments: object) -> None:
        assert self._nursery is not None, "the stream has ended"
        self._nursery.start_soon(function, *arguments)  # type: ignore[arg-type]

    # Leaving

    def running_steps(self) -> list[Assignment]:
        """Return the assignments that have neither ended nor been cancelled."""
        return [attempt.assignment for attempt in self._attempts.values() if not attempt.is_stopping]

    def cancel_attempts(self) -> None:
        for attempt in list(self._attempts.values()):
            self._cancel(attempt)

    def say_goodbye(self) -> None:
        """Give up the attempts that have not ended. The member closes the stream once it has received everything."""
        for attempt in list(self._attempts.values()):
            if attempt.is_once:
                self._report(attempt, attempt.lost(LOST_MEMBER, "its worker left while the step was still running"))
            else:
                self._report(attempt, attempt.lost(WORKER_LEFT, "its worker left"))
        self.send(app_wire.Goodbye())
        self._outbox.close()

    # Attempts

    def _receive(self, start: wire.Start) -> None:
        state = self._state
        assignment = self._receiver.read(start)
        inputs = set(stored_hashes(start.values))
        attempt = ReceivedAttempt(start.number, assignment, inputs, value_blobs(start.values), time.time())
        attempt.assignment = replace(
            assignment,
            app=state.release,
            workspace=state.files.workspace(assignment),
            forward_log=partial(self._queue_log, attempt),
            give_up=partial(self._give_up, attempt),
        )
        self._attempts[start.number] = attempt
        if attempt.identity in state.attempts:
            self._report(attempt, attempt.lost(NO_WORKER, "its worker was still stopping an earlier attempt"))
            return
        state.attempts[attempt.identity] = attempt
        state.ended.pop(attempt.identity, None)
        if state.is_leaving:
            self._decline(attempt)
        elif attempt.is_once:
            attempt.is_claiming = True
            self.send(app_wire.Claim(attempt.number))
        else:
            self._start_unless_frozen(attempt)

    def _start_unless_frozen(self, attempt: ReceivedAttempt) -> None:
        if self._was_frozen:
            self._decline(attempt)
        else:
            self._start(attempt)

    def _decline(self, attempt: ReceivedAttempt) -> None:
        self._finish(attempt, attempt.lost(NO_WORKER, "its worker did not start the step"))

    def _start(self, attempt: ReceivedAttempt) -> None:
        on_progress = partial(self._receiver.report_progress, attempt.number)
        self._state.worker.start(attempt.assignment, lambda _, outcome: self._on_settled(attempt, outcome), on_progress)

    def _cancel(self, attempt: ReceivedAttempt) -> None:
        if attempt.is_claiming:
            self._decline(attempt)
            return
        attempt.is_stopping = True
        attempt.downloading.cancel()
        self._state.worker.cancel(*attempt.identity)

    def _on_settled(self, attempt: ReceivedAttempt, outcome: Outcome) -> None:
        payloads = (outcome.value, outcome.artifacts, outcome.state, outcome.adds)
        outputs = {sha256 for data in payloads if data for sha256 in stored_hashes(data)} - attempt.inputs
        if attempt.number not in self._attempts:
            self._finish(attempt, outcome)
        elif outcome.lacks:
            self._spawn(self._download_inputs, attempt, outcome)
        elif outputs:
            self._spawn(self._upload_outputs, attempt, outcome, outputs)
        else:
            self._finish(attempt, outcome)

    def _finish(self, attempt: ReceivedAttempt, outcome: Outcome | None) -> None:
        """Forget an attempt whose code has ended, and report its outcome. That is None if the stream has ended."""
        state = self._state
        del state.attempts[attempt.identity]
        state.changes.unpark_all()
        result = attempt.late_result(outcome) if attempt.is_once else None
        if attempt.number not in self._attempts:
            outcome = None
        # A suspended attempt only asks for more of its journal, and then starts again.
        if attempt.is_once and (outcome is None or outcome.status != SUSPENDED):
            state.remember_ended(attempt.identity, result)
            if outcome is None or outcome.status not in ("succeeded", "failed"):
                state.report_ended([attempt.identity])
        if outcome is None:
            return
        is_interrupted = attempt.is_stopping and not attempt.is_cancelled
        if is_interrupted and outcome.status == "cancelled" and outcome.adds is None:
            outcome = attempt.lost(WORKER_LEFT, "its worker left")
        self._report(attempt, outcome)

    def _give_up(self, attempt: ReceivedAttempt, outcome: Outcome) -> None:
        if attempt.number in self._attempts:
            self._report(attempt, outcome)

    def _report(self, attempt: ReceivedAttempt, outcome: Outcome) -> None:
        self._send_log(attempt)
        del self._attempts[attempt.number]
        self._outbox.put(self._receiver.finish(attempt.number, outcome))

    # Logs

    def _queue_log(self, attempt: ReceivedAttempt, lines: bytes) -> None:
        """Queue lines of an attempt's log. Any thread may call this."""
        attempt.lines.append(lines)
        with suppress(trio.RunFinishedError):
            self._trio_token.run_sync_soon(self._send_log, attempt, idempotent=True)

    def _send_log(self, attempt: ReceivedAttempt) -> None:
        lines = b"".join([attempt.lines.popleft() for _ in range(len(attempt.lines))])
        if not lines or attempt.number not in self._attempts:
            return
        was_discarding = attempt.is_discarding_lines
        attempt.is_discarding_lines = self._outbox.size >= MAX_UNSENT_LOG_BYTES
        if not attempt.is_discarding_lines:
            self._send_lines(attempt, lines)
        elif not was_discarding:
            log = StepLog(None, attempt.assignment.attempt, forward=partial(self._send_lines, attempt))
            log.note("some output was discarded, because the connection to the member is too slow for it")

    def _send_lines(self, attempt: ReceivedAttempt, lines: bytes) -> None:
        for offset in range(0, len(lines), app_wire.PIECE_BYTES):
            self.send(app_wire.Log(attempt.number, lines[offset : offset + app_wire.PIECE_BYTES]))

    # Files

    async def _download_inputs(self, attempt: ReceivedAttempt, lost: Outcome) -> None:
        """Start an attempt again once the file that it lacked is here. None of its code has run."""
        outcome: Outcome | None = None
        # A flow's function only passes stored files on.
        others = attempt.large_values if needs_coroutine(attempt.assignment.node) else attempt.inputs
        attempt.inputs.add(lost.lacks)
        is_restarted = False
        try:
            with attempt.downloading:
                await self._state.files.download(self._channel, lost.lacks)
                await self._prefetch(list(others))
            attempt.downloading = trio.CancelScope()
            if attempt.is_stopping:
                outcome = Outcome("cancelled")
            elif attempt.number in self._attempts:
                self._start(attempt)
                is_restarted = True
        except GraftError as error:
            outcome = attempt.lost("shortage", f"an input of the step cannot be downloaded: {error.message}")
        finally:
            if not is_restarted:
                self._finish(attempt, outcome)

    async def _download_cached(self, response: wire.CacheResponse, hashes: list[str]) -> None:
        if response.number in self._attempts:
            self._attempts[response.number].inputs.update(hashes)
            await self._prefetch(hashes)
            self._receiver.handle(response)

    async def _prefetch(self, hashes: Iterable[str]) -> None:
        for sha256 in hashes:
            with suppress(GraftError):  # the attempt notices what it lacks
                await self._state.files.download(self._channel, sha256)

    async def _upload_outputs(self, attempt: ReceivedAttempt, outcome: Outcome, hashes: set[str]) -> None:
        result: Outcome | None = None
        files = self._state.files
        attempt.inputs |= hashes  # so that they are not removed meanwhile
        try:
            for sha256 in filter(files.blobs.has, hashes):  # the member checks the references to other files
                async with self._uploading:
                    await self._upload(attempt, sha256)
            files.copies |= hashes
            result = outcome
        except StorageError as error:
            result = without_files(attempt.assignment, outcome, error)
        finally:
            self._finish(attempt, result)

    async def _upload(self, attempt: ReceivedAttempt, sha256: str) -> None:
        """Send a file, and wait until the member has stored it. Raises StorageError."""
        pending = 0
        error = ""
        with self._state.files.blobs.open(sha256) as file:
            while True:
                data = b""
                with suppress(OSError):  # the member finds that the hash does not match
                    data = await trio.to_thread.run_sync(file.read, app_wire.PIECE_BYTES)
                self.send(app_wire.Upload(attempt.number, sha256, data))
                pending += 1
                while pending >= (app_wire.UPLOAD_WINDOW if data else 1):
                    error = await self._upload_responses.receive()
                    pending -= 1
                if not data:
                    break
        if error:
            raise StorageError(error)

    async def _remove_scratch(self, runs: list[int]) -> None:
        busy = {key[0] for key, _ in self._state.attempts}
        await trio.to_thread.run_sync(self._state.files.remove_scratch, set(runs) - busy)


class _Requests:
    """The request stream: the offer, then the frames. A generator would not be closed if the stream broke."""

    def __init__(self, offer: pb.AttachRequest, outbox: app_wire.Outbox) -> None:
        self._offer: pb.AttachRequest | None = offer
        self._outbox = outbox

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> pb.AttachRequest:
        if (offer := self._offer) is not None:
            self._offer = None
            return offer
        return pb.AttachRequest(frames=await anext(self._outbox))
