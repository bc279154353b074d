"""At-least-once delivery of commands from any member to the leader. Sans-IO: see `graft.member.cluster.runtime`.

A command may be applied twice, if the reply is lost or the leader fails while committing it. It still takes effect only
once, because every command carries a natural key: a run id, an attempt token or an incarnation.

The leader timestamps every command, so only its clock matters.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any, Final, NamedTuple

import msgspec
from attrs import define
from msgspec.structs import replace

from graft.engine import Applied
from graft.engine.commands import Command, RegisterMember, decode_command, encode_command
from graft.errors import TOO_OLD, NoQuorum, NoRoom, Rejected
from graft.member.cluster.runtime import MemberHost, Runtime, Timer
from graft.raft.driver.proposals import stopping_error
from graft.transport.rpc_endpoint import RpcEndpoint, RpcReply, RpcRequest

KIND: Final = "propose"
REQUEST_SECONDS: Final = 8.0  # shorter than the client's timeout
REPLY_SECONDS: Final = 2.0  # doubles with each consecutive timeout against the same leader
MAX_REPLY_SECONDS: Final = 32.0
TIMEOUT_CHECK_SECONDS: Final = 0.5  # one periodic check is much cheaper than a timer per command
BACKOFF_SECONDS: Final = 0.02
MAX_BATCH: Final = 256
MAX_BATCH_BYTES: Final = 512 << 10
MAX_IN_FLIGHT: Final = 16  # batches
MAX_IN_FLIGHT_BYTES: Final = 2 << 20  # backpressure for a slow leader; may be exceeded by one batch
PERMANENT_REJECTIONS: Final = frozenset({"too_large", "stopping", "not_a_member", NoRoom.REASON, TOO_OLD})

Done = Callable[[Applied | Exception], None]


class _Receipt(NamedTuple):
    """The wire form of a command's outcome. `reason` and `message` are set if the log rejected the command."""

    log_index: int
    result: Any
    refused: str | None
    reason: str
    message: str


_encode = msgspec.msgpack.Encoder().encode
_decode_receipts = msgspec.msgpack.Decoder(list[_Receipt]).decode
_decode_batch = msgspec.msgpack.Decoder(list[bytes]).decode


@define(eq=False)
class _Item:
    command: Command
    done: Done
    data: bytes = b""  # encoded when it is first queued
    abandoned: bool = False
    timeouts: int = 0  # consecutive, against the current leader
    is_last: bool = False  # no other work could share its write batch


@define(eq=False)
class _Batch:
    items: list[_Item]
    leader: str
    size: int
    deadline: float
    request_number: int = 0


@define(eq=False)
class _Request:
    item: _Item
    done: Done
    seconds: float
    deadline: float


class SubmissionQueue:
    """A member's outgoing commands. On the leader, it also proposes the commands that other members forward."""

    def __init__(self, host: MemberHost, rpc: RpcEndpoint, runtime: Runtime) -> None:
        self._host, self._driver, self._rpc, self._runtime = host, host.driver, rpc, runtime
        self._queue: deque[_Item] = deque()
        self._in_flight: list[_Batch] = []
        self._requests: dict[int, _Request] = {}
        self._request_ids = count()
        self._leader: str | None = None
        self._is_running = self._is_stopped = False
        self._is_quiet = True  # the last batch held a single command
        self._was_rejected = False  # the leader rejected the last batch, so back off before sending another
        self._flush_timer = Timer(runtime, self._flush)
        self._backoff = Timer(runtime, self._end_backoff)
        self._timeout_check = Timer(runtime, self._check_timeouts)
        rpc.on(KIND, self._receive_batch)

    @property
    def has_requests(self) -> bool:
        return bool(self._requests)

    def start(self) -> None:
        self._is_running, self._leader = True, self._driver.leader

    def stop(self) -> None:
        """Reject all open and future requests."""
        self._is_running, self._is_stopped = False, True
        for request_id in list(self._requests):
            self._finish(request_id, stopping_error())

    def role_changed(self) -> None:
        """Requeue the batches that were sent to a deposed leader."""
        previous, self._leader = self._leader, self._driver.leader
        if previous is not None and previous != self._leader:
            self._rpc.give_up_on(previous)
        self._backoff.expedite()

    def submit(self, command: Command, done: Done) -> None:
        """Retry a command until the leader has applied it or rejected it permanently."""
        self._add(_Item(command, done))

    def request(self, command: Command, done: Done, seconds: float = REQUEST_SECONDS, *, is_last: bool = False) -> int:
        """Submit a command with a timeout, and return an id for `abandon`.

        `done` is called once: with the result when this member has applied the command too, or with `Rejected` or
        `NoQuorum`. With `is_last` (see `RaftDriver.propose`), that may happen before this returns.
        """
        request_id = next(self._request_ids)
        if self._is_stopped:
            done(stopping_error())
            return request_id
        item = _Item(command, partial(self._finish_when_applied, request_id), is_last=is_last)
        self._requests[request_id] = _Request(item, done, seconds, self._runtime.now() + seconds)
        self._schedule_timeout_check()
        self._add(item)
        return request_id

    def abandon(self, request_id: int) -> None:
        """Stop retrying a request. Its command may still be applied."""
        if (request := self._requests.pop(request_id, None)) is not None:
            request.item.abandoned = True

    def _finish_when_applied(self, request_id: int, result: Applied | Exception) -> None:
        finish = partial(self._finish, request_id)
        if isinstance(result, Applied) and result.index > self._driver.applied:
            self._driver.when_applied(result.index, partial(finish, result), finish)
        else:
            finish(result)

    def _finish(self, request_id: int, result: Applied | Exception) -> None:
        if (request := self._requests.get(request_id)) is not None:  # a reply may arrive after the timeout
            self.abandon(request_id)
            request.done(result)

    # Forwarding

    def _add(self, item: _Item) -> None:
        if self._host.leads:
            self._propose(item)
            return
        item.data = encode_command(item.command)
        self._queue.append(item)
        if self._is_quiet and not self._in_flight:  # under light load, batching would only add latency
            self._send_batch()
        self._schedule_flush()

    def _requeue(self, items: list[_Item]) -> None:
        self._queue.extendleft(item for item in reversed(items) if not item.abandoned)
        self._schedule_flush()

    def _schedule_flush(self) -> None:
        if self._queue and not (self._flush_timer.is_pending or self._backoff.is_pending):
            self._flush_timer.start(0)

    def _flush(self) -> None:
        if self._host.leads and self._driver.leads:
            items, self._queue = self._queue, deque()
            for item in items:
                self._propose(item)
            is_blocked = bool(self._queue)  # rejected immediately: overloaded, or no longer the leader
        else:
            is_blocked = bool(self._queue) and not self._send_batch()
        if is_blocked:
            self._flush_timer.cancel()
            self._backoff.start(BACKOFF_SECONDS)
        self._schedule_flush()

    def _end_backoff(self) -> None:
        self._was_rejected = False
        self._flush()

    def _send_batch(self) -> bool:
        """Send the next batch. Return False if no leader can accept one now."""
        leader = self._driver.leader
        if leader is None or leader == self._host.member or not self._is_running or self._was_rejected:
            return False
        if len(self._in_flight) >= MAX_IN_FLIGHT or sum(batch.size for batch in self._in_flight) >= MAX_IN_FLIGHT_BYTES:
            return False
        items: list[_Item] = []
        size = 0
        while self._queue and len(items) < MAX_BATCH and size < MAX_BATCH_BYTES:
            item = self._queue.popleft()
            if not item.abandoned:
                items.append(item)
                size += len(item.data)
        if items:
            self._is_quiet = len(items) == 1
            seconds = min(REPLY_SECONDS * 2 ** max(item.timeouts for item in items), MAX_REPLY_SECONDS)
            batch = _Batch(items, leader, size, self._runtime.now() + seconds)
            self._in_flight.append(batch)
            self._schedule_timeout_check()
            body = _encode([item.data for item in items])
            batch.request_number = self._rpc.request(leader, KIND, body, partial(self._replied, batch))
        return True

    def _replied(self, batch: _Batch, reply: RpcReply) -> None:
        self._in_flight.remove(batch)
        if reply.refused:
            timed_out = reply.refused == "no_answer" and self._driver.leader == batch.leader
            for item in batch.items:
                item.timeouts = item.timeouts + 1 if timed_out else 0
            self._was_rejected = reply.refused != "no_answer"
            self._requeue(batch.items)
            return
        for_next_leader = []
        for item, receipt in zip(batch.items, _decode_receipts(reply.body), strict=True):
            if receipt.reason == "stopping":  # the leader is stopping, not this member
                for_next_leader.append(item)
            elif receipt.reason:
                self._rejected(item, _decode_rejection(receipt))
            else:
                item.done(Applied(receipt.log_index, receipt.result, receipt.refused, ()))
        self._was_rejected = bool(for_next_leader)
        self._requeue(for_next_leader)

    def _rejected(self, item: _Item, error: Exception) -> None:
        if isinstance(error, Rejected) and error.reason not in PERMANENT_REJECTIONS:
            item.data = item.data or encode_command(item.command)
            self._requeue([item])
        else:
            item.done(error)

    def _schedule_timeout_check(self) -> None:
        if not self._timeout_check.is_pending and (self._in_flight or self._requests):
            self._timeout_check.start(TIMEOUT_CHECK_SECONDS)

    def _check_timeouts(self) -> None:
        now = self._runtime.now()
        overdue = [batch for batch in self._in_flight if batch.deadline <= now]
        for batch in reversed(overdue):  # each returns to the front of the queue, so this preserves their order
            self._rpc.give_up(batch.request_number)
        for request_id, request in list(self._requests.items()):
            if request.deadline <= now:
                self._finish(request_id, NoQuorum.after(request.seconds, self._driver.leader))
        self._schedule_timeout_check()

    # Leader

    def _propose(self, item: _Item) -> None:
        if not item.abandoned:
            is_last = item.is_last or self._host.attempts.is_last(item.command)
            item.is_last = False  # A retry may have company.
            self._driver.propose(self._stamp(item.command), item.done, partial(self._rejected, item), is_last=is_last)

    def _stamp(self, command: Command) -> Command:
        return replace(command, **self._host.stamp())

    def _receive_batch(self, request: RpcRequest) -> None:
        """Propose another member's commands, and reply once all of them are applied or rejected."""
        if not self._host.leads:
            self._rpc.reply(request, refused="not_leader", leader=self._driver.leader or "")
            return
        try:
            commands = [decode_command(data) for data in _decode_batch(request.body)]
        except ValueError as error:
            self._rpc.reply(request, refused="not_a_command", text=str(error))
            return
        receipts: dict[int, _Receipt] = {}

        def record(position: int, result: Applied | Exception) -> None:
            receipts[position] = _make_receipt(result)
            if len(receipts) == len(commands):
                self._rpc.reply(request, _encode([receipts[i] for i in range(len(commands))]))
                self._driver.notify_commit(request.source)  # it must apply the commands before it can respond

        for position, command in enumerate(commands):
            done = partial(record, position)
            if isinstance(command, RegisterMember) and self._driver.configuration.find(command.member) is None:
                # A member that has not learned of its removal must not be given work.
                done(Rejected(f"{command.member} is not a cluster member", reason="not_a_member"))
            else:
                self._driver.propose(self._stamp(command), done, done)


def _make_receipt(result: Applied | Exception) -> _Receipt:
    if isinstance(result, Exception):
        return _Receipt(0, None, None, result.reason if isinstance(result, Rejected) else "internal", str(result))
    return _Receipt(result.index, result.result, result.refused, "", "")


def _decode_rejection(receipt: _Receipt) -> Rejected:
    message, _, hint = receipt.message.partition("\n  ")
    if receipt.reason == NoRoom.REASON:
        return NoRoom(message, hint=hint or None)
    return Rejected(message, reason=receipt.reason, hint=hint or None)
