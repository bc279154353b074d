"""A worker's side of one `Attach` stream. The attempts, which may outlive it, are in `graft.apps.attempts`."""

from __future__ import annotations

import time
from collections.abc import AsyncIterable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Self

import trio
from msgspec.structs import replace

from graft.apps import logger
from graft.apps.attempts import Identity, ReceivedAttempt, WorkerState
from graft.apps.lifecycle import AttemptLifecycle, Event
from graft.errors import GraftError, StorageError, Unreachable
from graft.plan.apps import NO_WORKER
from graft.plan.artifacts import stored_hashes
from graft.plan.calls import needs_coroutine
from graft.plan.spilled import value_blobs
from graft.statuses import SUSPENDED
from graft.transport.channel import Channel
from graft.transport.proto import graft_pb2 as pb
from graft.worker.assignment import ContinuationOffer, Outcome, without_files
from graft.worker.hosts import app_wire, wire
from graft.worker.hosts.exchange import AttemptReceiver


class CompareFirst(GraftError):
    """A member's request to compare the files of a known release with the worker's own (`graft.apps.releases`)."""

    def __init__(self, reply: pb.AttachReply) -> None:
        super().__init__(f"the worker may belong to the release {reply.compare}")
        self.release = reply.compare
        self.sources = [(source.flow, source.path, source.digest) for source in reply.sources]


class WorkerSession:
    """One stream to a member. `on_attached` is called once the member has accepted the worker."""

    def __init__(self, state: WorkerState, channel: Channel, on_attached: Callable[[WorkerSession], None]) -> None:
        self.address = channel.address
        self.close_reason = ""
        self.is_withdrawn = False  # the worker's release
        self.registered = trio.Event()  # the engine knows of its slots, or the stream has ended
        self.released = trio.Event()  # the worker needs another member
        # A member with a lease has heard from the worker at this time or later, so no grace period has begun earlier.
        self.confirmed_at = trio.current_time()
        self._state = state
        self._channel = channel
        self._on_attached = on_attached
        self._send_buffer = app_wire.SendBuffer()
        self._frames = wire.FrameReader(app_wire.FROM_MEMBER)
        self._receiver = AttemptReceiver(self.send)
        self._attempts: dict[int, ReceivedAttempt] = {}  # those that the member waits for, by number
        self._uncommitted: dict[int, ReceivedAttempt] = {}  # those whose outcomes were sent, by number
        self._reclaiming: dict[Identity, ReceivedAttempt] = {}
        self._terms: dict[int, app_wire.Terms] = {}  # by the number of the `Start` that follows
        self._offers: dict[int, ContinuationOffer] = {}  # likewise
        self._nursery: trio.Nursery | None = None  # set while the stream is open
        self._is_attached = False
        self._silence = app_wire.Silence()
        self._lease_seconds = app_wire.SILENCE_SECONDS
        self._heartbeat_at = trio.current_time()
        self._uploading = trio.Lock()
        self._first_large: ReceivedAttempt | None = None  # whose outcome was the first large one on this stream
        self._stored, self._upload_responses = trio.open_memory_channel[str](app_wire.UPLOAD_WINDOW)

    @property
    def unsent_bytes(self) -> int:
        return self._send_buffer.size

    def send(self, message: wire.Message) -> None:
        self._send_buffer.put(wire.frame(message))

    async def run(self, offer: pb.AttachRequest) -> None:
        """Serve the member until the stream ends. Raises GraftError if the worker was never attached."""
        refusal: GraftError | None = None
        try:
            async with (
                self._channel.stream("Workflows", "Attach", _Requests(offer, self._send_buffer)) as replies,
                trio.open_nursery() as self._nursery,
            ):
                self._nursery.start_soon(self._exchange_heartbeats)
                self._nursery.start_soon(self._move_after, replies.going_away)
                try:
                    await self._read(replies)
                except GraftError as error:
                    refusal = error
                    self._close(error.message)
                    if replies.was_reset:
                        self._note_reset()
                finally:
                    self._nursery = None
        finally:
            self._nursery = None
            self._detach()
        if not self._is_attached:
            raise refusal or Unreachable(f"{self.address}: {self.close_reason}", address=self.address)

    async def _read(self, replies: AsyncIterable[pb.AttachReply]) -> None:
        async for reply in replies:
            self._silence.reset()
            self.close_reason = reply.close_reason
            self.is_withdrawn = reply.is_withdrawn
            if reply.compare:
                raise CompareFirst(reply)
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
            elif self._is_superseded:
                self._close("the worker has another stream")
            else:
                self._heartbeat_at = trio.current_time()
                if self._is_attached:
                    self.send(app_wire.Alive(self._heartbeat_at))
                    self._state.reclaim()

    @property
    def _is_superseded(self) -> bool:
        """True if a newer stream can take over all the attempts of this one."""
        if not (self.released.is_set() and self._attempts) or self._state.sessions[-1].released.is_set():
            return False
        lifecycles = (attempt.lifecycle for attempt in self._attempts.values())
        return all(lifecycle.can_reclaim and lifecycle.report == "nothing" for lifecycle in lifecycles)

    @property
    def _was_frozen(self) -> bool:
        """True if the member must have given up, so that the attempts still in the socket may run elsewhere."""
        return trio.current_time() - self._heartbeat_at > app_wire.SILENCE_SECONDS + app_wire.HEARTBEAT_SECONDS

    async def _move_after(self, going_away: trio.Event) -> None:
        """Move to another stream once a proxy retires this connection, so that its old process can exit."""
        await going_away.wait()
        await self.registered.wait()
        self.released.set()
        sessions = self._state.sessions
        # The release keeps these slots until it has others.
        while sessions[-1] is self or not sessions[-1].registered.is_set():  # noqa: ASYNC110 - it spans sessions
            await trio.sleep(app_wire.HEARTBEAT_SECONDS)
        self.send(app_wire.Leave())
        await trio.sleep(app_wire.HEARTBEAT_SECONDS)  # Attempts may be on their way.
        while self._attempts or self._uncommitted:
            await self._state.changes.park()
        self._close("the worker has another stream")

    def _note_reset(self) -> None:
        """Blame a reset on the first large outcome. A later one may only have met a limit that others had used up."""
        attempt = self._first_large
        if attempt is not None and attempt.lifecycle.is_unsettled and attempt.lifecycle.report == "result":
            self._state.count_reset(attempt, self.address)

    def _close(self, reason: str) -> None:
        self.close_reason = self.close_reason or reason
        if self._nursery is not None:
            self._nursery.cancel_scope.cancel()

    def _detach(self) -> None:
        """Pass on the attempts of a stream that has ended."""
        state = self._state
        self._send_buffer.close()
        if self._is_attached:
            state.sessions.remove(self)
            state.worker.limit_slots(None)
            # The member may have received outcomes without recording them.
            state.report_ended(state.ended)
        for attempt in (*self._attempts.values(), *self._uncommitted.values(), *self._reclaiming.values()):
            state.handle(attempt, "disconnected")
        state.reclaim()
        self.registered.set()
        self.released.set()
        state.changes.unpark_all()

    def _handle(self, message: app_wire.MemberMessage) -> None:
        match message:
            case wire.Start():
                self._receive(message)
            case wire.Cancel(number) if number in self._attempts:
                self._state.handle(self._attempts[number], "cancelled")
            case app_wire.Terms(number):
                self._terms[number] = message
            case app_wire.MayContinue(number, offer):
                self._offers[number] = offer
            case app_wire.Committed(number) if number in self._uncommitted:
                self._state.handle(self._uncommitted.pop(number), "committed")
            case app_wire.Heard(sent_at):
                self.confirmed_at = sent_at
            case app_wire.Resume(key, token, number, chunks):
                self._resume(self._reclaiming.pop((key, token)), number, chunks)
            case app_wire.Postponed(key, token):
                self._postpone(self._reclaiming.pop((key, token)))
            case app_wire.Refused(key, token):
                self._refuse((key, token))
            case wire.Limit(slots):
                self._state.worker.limit_slots(slots)
            case wire.CacheResponse(_, hit) if hit is not None and stored_hashes(hit.value):
                self._spawn(self._download_cached, message, stored_hashes(hit.value))
            case wire.CacheResponse(number, hit) if number in self._attempts:
                self._attempts[number].answer_lookup(hit)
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
                if (attempt := self._attempts.get(number)) is not None and attempt.lifecycle.code == "claiming":
                    self._start_unless_frozen(attempt, "claimed")
            case app_wire.Stored(error):
                self._stored.send_nowait(error)
            case app_wire.FinishedRuns(runs):
                self._spawn(self._remove_scratch, runs)
            case _:
                self._receiver.handle(message)

    def _attach(self) -> None:
        self._is_attached = True
        self._state.sessions.append(self)
        for report in self._state.abandoned.values():
            self.send(report)
        self._state.reclaim()
        self._state.report_ended(self._state.ended)
        if self._state.is_leaving:
            self.send(app_wire.Leave())
        self.send(app_wire.Alive(trio.current_time()))
        self._on_attached(self)

    def _spawn(self, function: Callable[..., object], *arguments: object) -> None:
        """Start a task, unless the stream is ending."""
        if self._nursery is not None:
            self._nursery.start_soon(function, *arguments)  # type: ignore[arg-type]

    def say_goodbye(self) -> None:
        """Give up the attempts that have not ended. The member closes the stream once it has received everything."""
        for attempt in list(self._attempts.values()):
            self._state.handle(attempt, "left")
        self.send(app_wire.Goodbye())
        self._send_buffer.close()

    # Attempts

    def _receive(self, start: wire.Start) -> None:
        state = self._state
        assignment = self._receiver.read(start)
        inputs = set(stored_hashes(start.values))
        large_values = value_blobs(start.values)
        terms = self._terms.pop(start.number, None)
        lifecycle = AttemptLifecycle(assignment.path, assignment.node.effect == "once", can_reclaim=terms is not None)
        attempt = ReceivedAttempt(lifecycle, self, start.number, assignment, terms, inputs, large_values, time.time())
        attempt.assignment = replace(
            assignment,
            app=state.release,
            workspace=state.files.workspace(assignment),
            forward_log=attempt.queue_log,
            emit=attempt.emit if start.may_emit else None,
            recall=attempt.look_up,
            on_abandoned=partial(state.report_abandoned, attempt),
            offer=self._offers.pop(start.number, None),
            give_up=partial(state.handle, attempt, "given_up"),
        )
        if attempt.identity in state.running or attempt.identity in state.unsettled:
            outcome = lifecycle.lost(NO_WORKER, "its worker was still stopping an earlier attempt")
            self.send(wire.Settled(start.number, outcome))
            return
        if assignment.node.concurrency is not None:
            self.send(app_wire.Log(start.number, b""))
        self._attempts[start.number] = attempt
        state.running[attempt.identity] = attempt
        state.ended.pop(attempt.identity, None)
        if state.is_leaving:
            state.handle(attempt, "declined")
        else:
            self._start_unless_frozen(attempt, "received")

    def _start_unless_frozen(self, attempt: ReceivedAttempt, event: Event) -> None:
        self._state.handle(attempt, "declined" if self._was_frozen else event)

    def send_outcome(self, attempt: ReceivedAttempt) -> None:
        """Send the outcome of an attempt that the member waits for, after its files."""
        lifecycle = attempt.lifecycle
        outcome = lifecycle.outcome
        assert outcome is not None, "the attempt has no outcome"
        if outcome.status == SUSPENDED and lifecycle.epoch:
            # An inline step needs more of its journal to start, but a member never starts a reclaimed attempt.
            self._report(attempt, lifecycle.unstarted())
        elif not attempt.has_large_outcome:
            self._report(attempt, outcome)
        elif attempt.outputs or lifecycle.epoch:
            self._spawn(self._send_large, attempt, outcome)
        else:
            self._first_large = self._first_large or attempt
            self._report(attempt, outcome)

    async def _send_large(self, attempt: ReceivedAttempt, outcome: Outcome) -> None:
        async with self._uploading:
            self._first_large = self._first_large or attempt
            await self._upload_outputs(attempt, outcome)
            # Those of reclaimed attempts are committed one at a time, in case a proxy refuses them together.
            while attempt.lifecycle.epoch and attempt.number in self._uncommitted:
                await self._state.changes.park()

    def _report(self, attempt: ReceivedAttempt, outcome: Outcome) -> None:
        if self._attempts.pop(attempt.number, None) is None:
            return  # It was given up or refused during its upload.
        attempt.send_log()
        self._send_buffer.put(self._receiver.finish(attempt.number, outcome))
        self._state.handle(attempt, "sent", outcome)
        if attempt.lifecycle.delivery == "sent":
            self._uncommitted[attempt.number] = attempt

    # Reclaiming

    def reclaim(self, attempt: ReceivedAttempt) -> None:
        assert attempt.terms is not None, "the attempt cannot be reclaimed"
        self._reclaiming[attempt.identity] = attempt
        self.send(app_wire.Reclaim(*attempt.identity, attempt.terms.origin, attempt.lifecycle.epoch))

    def _resume(self, attempt: ReceivedAttempt, number: int, recorded_chunks: int) -> None:
        self._attempts[number] = attempt
        attempt.resume(self, number, recorded_chunks)
        self._state.handle(attempt, "resumed")

    def _postpone(self, attempt: ReceivedAttempt) -> None:
        """Reclaim an attempt again with the next heartbeat. A plain result need not wait for a check or a pool."""
        self._state.handle(attempt, "postponed")
        if not attempt.chunks and (result := attempt.late_result()) is not None:
            self.send(result)

    def _refuse(self, identity: Identity) -> None:
        if identity in self._reclaiming:
            self._state.handle(self._reclaiming.pop(identity), "refused")
        elif (attempt := self._state.unsettled.get(identity)) is not None:
            for attempts in (self._attempts, self._uncommitted):
                if attempts.get(attempt.number) is attempt:
                    self._state.handle(attempts.pop(attempt.number), "refused")

    # Files

    def download_inputs(self, attempt: ReceivedAttempt, missing: str) -> None:
        """Start an attempt again once the file that it lacked is here. None of its code has run."""
        if self._nursery is None:
            self._state.handle(attempt, "declined")
        else:
            self._spawn(self._download_inputs, attempt, missing)

    async def _download_inputs(self, attempt: ReceivedAttempt, missing: str) -> None:
        outcome: Outcome | None = attempt.lifecycle.unstarted()
        # A flow's function only passes stored files on.
        others = attempt.large_values if needs_coroutine(attempt.assignment.node) else attempt.inputs
        attempt.inputs.add(missing)
        # The time of its result would not include the download.
        attempt.assignment = replace(attempt.assignment, offer=None)
        try:
            with attempt.downloading:
                await self._state.files.download(self._channel, missing)
                await self._prefetch(list(others))
            attempt.downloading = trio.CancelScope()
            if attempt.session is self:
                outcome = None
                self._state.handle(attempt, "downloaded")
        except GraftError as error:
            outcome = attempt.lifecycle.lost("shortage", f"an input of the step cannot be downloaded: {error.message}")
        finally:
            if outcome is not None:
                self._state.handle(attempt, "finished", outcome)

    async def _download_cached(self, response: wire.CacheResponse, hashes: list[str]) -> None:
        if (attempt := self._attempts.get(response.number)) is not None:
            attempt.inputs.update(hashes)
            await self._prefetch(hashes)
            attempt.answer_lookup(response.result)

    async def _prefetch(self, hashes: Iterable[str]) -> None:
        for sha256 in hashes:
            with suppress(GraftError):  # the attempt notices what it lacks
                await self._state.files.download(self._channel, sha256)

    async def _upload_outputs(self, attempt: ReceivedAttempt, outcome: Outcome) -> None:
        files = self._state.files
        try:
            for sha256 in filter(files.blobs.has, attempt.outputs):  # the member checks the references to other files
                await self._upload(attempt, sha256)
            files.copies |= attempt.outputs
        except StorageError as error:
            outcome = without_files(attempt.assignment, outcome, error)
        self._report(attempt, outcome)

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
        busy = {key[0] for key, _ in self._state.running}
        await trio.to_thread.run_sync(self._state.files.remove_scratch, set(runs) - busy)


class _Requests:
    """The request stream: the offer, then the frames. A generator would not be closed if the stream broke."""

    def __init__(self, offer: pb.AttachRequest, send_buffer: app_wire.SendBuffer) -> None:
        self._offer: pb.AttachRequest | None = offer
        self._send_buffer = send_buffer

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> pb.AttachRequest:
        if (offer := self._offer) is not None:
            self._offer = None
            return offer
        return pb.AttachRequest(frames=await anext(self._send_buffer))
