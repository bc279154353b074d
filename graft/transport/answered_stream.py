"""A stream whose requests are answered one by one, at a server, each as soon as its answer is there.

A request is taken while the socket is being read, and its answer leaves at once if no other is awaited; else together
with those of the same turn. An iterator of requests and one of answers, with asyncio between them and the socket, took
the leader a quarter more processor time for a single start. A request gets a task only if its handler asks for one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from typing import Any, Final

import trio
from google.protobuf.message import DecodeError
from grpclib.const import Status

from graft.transport.framing import frame
from graft.transport.methods import Answers
from graft.transport.peer_stream import Ended, PeerStream

MAX_UNANSWERED: Final = 256
"""Requests of one stream. More of them wait, and the other side can send no more than it has room for."""

MAX_AT_ONCE: Final = 256
"""Requests that are taken before other tasks get a turn: those that are refused at once never count as unanswered."""

MAX_UNSENT: Final = 1 << 20
"""Bytes of answers that the other side does not take. Beyond that, requests wait as well."""


class AnsweredStream:
    """Satisfies `Answers`. `ask` is called with each request, in their order. What it raises goes to `fail`, which ends
    the stream."""

    def __init__(
        self,
        stream: PeerStream,
        request: Any,
        ask: Callable[[Any, Answers], None],
        fail: Callable[[Exception], None],
    ) -> None:
        self._stream, self._request, self._ask, self.fail = stream, request, ask, fail
        self._waiting: deque[bytes] = deque()
        self._unanswered = 0
        self._taken = 0  # since `_keep_up` last had a turn
        self._is_last = False  # the other side asks nothing more
        self._unsent = b""
        self._woken = trio.Event()
        stream.on_end, stream.on_last = self._wake, self._end_of_requests

    async def run(self, seconds: float) -> None:
        """Until the stream ends; `seconds` is all the time that it has."""
        try:
            self._stream.answer()
        except Ended:
            return self._stream.close()
        with trio.move_on_after(seconds):
            async with trio.open_nursery() as nursery:
                self._nursery, self._context = nursery, copy_context()
                try:
                    self._stream.deliver_to(self._arrived)
                    await self._keep_up()
                finally:
                    self._stream.finish(Status.DEADLINE_EXCEEDED)  # unless it has ended: nothing comes after this
                    nursery.cancel_scope.cancel()

    async def _keep_up(self) -> None:
        """Send the answers that did not leave at once, and take the requests that were not taken at once."""
        while not self._stream.ended.is_set():
            self._woken, self._taken = trio.Event(), 0
            self._send()
            if self._unsent:
                await self._stream.room()
            elif self._waiting and self._has_room:
                self._take_waiting()
                await trio.lowlevel.checkpoint()
            elif self._is_last and not self._unanswered:
                self._stream.finish()
            else:
                await self._woken.wait()

    # Requests

    def _arrived(self, data: bytes) -> None:
        if self._has_room and not self._waiting:
            self._take(data)
        else:
            self._waiting.append(data)
            self._stream.hold()
            self._wake()

    @property
    def _has_room(self) -> bool:
        return self._unanswered < MAX_UNANSWERED and self._taken < MAX_AT_ONCE and len(self._unsent) <= MAX_UNSENT

    def _take_waiting(self) -> None:
        while self._waiting and self._has_room:
            self._take(self._waiting.popleft())
            if self._stream.ended.is_set():
                return
        if not self._waiting:
            self._stream.let_go()

    def _take(self, data: bytes) -> None:
        try:
            request = self._request.FromString(data)
        except DecodeError as error:
            return self._stream.on_bad(Status.INVALID_ARGUMENT, f"not a valid {self._request.__name__}: {error}")
        self._unanswered += 1
        self._taken += 1
        try:
            self._ask(request, self)
        except Exception as error:
            self.fail(error)

    def _end_of_requests(self) -> None:
        self._is_last = True
        self._wake()

    # Answers

    def give(self, reply: Any) -> None:
        self._unsent += frame(reply.SerializeToString())
        self._unanswered -= 1
        if not self._unanswered:
            self._send()
        if self._unsent or self._waiting or self._is_last:
            self._wake()

    def give_later(self, work: Callable[[], Awaitable[Any]]) -> None:
        if not self._stream.ended.is_set():
            # Not in the context of the task that reads the socket, which says that it runs under asyncio.
            self._context.run(self._nursery.start_soon, self._give_result, work)

    async def _give_result(self, work: Callable[[], Awaitable[Any]]) -> None:
        try:
            reply = await work()
        except Exception as error:
            return self.fail(error)
        self.give(reply)

    def _send(self) -> None:
        """As much as there is room for."""
        try:
            self._unsent = self._stream.write(self._unsent)
        except Ended:
            self._unsent = b""

    def _wake(self) -> None:
        self._woken.set()
