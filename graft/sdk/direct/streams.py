"""A connection with a `StartMany` stream, which the concurrent callers of one group share.

Each caller writes its own requests. One of them, the reader, waits for the socket and passes the replies to the others,
who sleep. When it leaves, it wakes another to take over (the Leader/Followers pattern).
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Hashable, Iterable
from typing import Any, Final

from attrs import Factory, define

from graft.client.failover import CALL_SECONDS, DELAY_SHARE
from graft.client.start_requests import PLANS_PER_STREAM, remember_plan
from graft.errors import GraftError, Unreachable
from graft.sdk.direct.drivers import Driver
from graft.transport.bare_connection import BareConnection
from graft.transport.bare_http2 import BareCall
from graft.transport.bare_messages import START_REPLY, START_REQUEST, decode_message, encode_message
from graft.transport.headers import MAX_DELAY_HEADER, PACKAGE, Headers, authority_of, request_headers
from graft.transport.namespacing import add_namespace
from graft.utilities.caches import BoundedDict

TICK_SECONDS: Final = 0.05
"""The reader's longest wait. It then notices what another thread has left for it, such as the rest of a large write."""
POLL_SECONDS: Final = 0.001  # for a connection that has no socket yet
TIMEOUT_HEADER: Final = ("grpc-timeout", "120S")
"""It makes the member end a stream that an idle caller has left open behind a proxy, which answers pings itself."""
MAX_DELAY_SECONDS: Final = DELAY_SHARE * CALL_SECONDS

Reply = dict[str, Any]  # the fields of a `StartReply`


@define(eq=False)
class Request:
    """An encoded start. The stream adds the plan where the member needs it, and `outcome_fields` where it can."""

    run_id: bytes
    fields: bytes
    plan: bytes
    plan_hash: str
    outcome_fields: bytes = b""

    def with_plan(self) -> bytes:
        return self.fields + encode_message(START_REQUEST, {"plan": self.plan})


@define(eq=False)
class Caller:
    """One attempt's use of a stream. `replies` receives the replies to its starts, and then that with an outcome."""

    driver: Driver
    replies: deque[tuple[Request, Reply]] = Factory(deque)
    has_left: bool = False


class SharedStream:
    """A connection and its callers.

    Attributes:
        group: The group of its callers, or None while it is idle or private.
        callers: Those who have joined and not left. Only the route changes it, under its own lock.
        is_retired: True if no further caller may join.
        may_be_stale: True if it has been idle, and no reply has since shown that the member still has it open.
        replied_at: When it last received a reply to a start.
    """

    def __init__(self, connection: BareConnection, namespace: str, scheme: str) -> None:
        self.connection = connection
        self.address = connection.address
        self.group: Hashable = None
        self.callers: dict[Caller, None] = {}
        self.is_retired = False
        self.may_be_stale = False
        self.opened_at = time.monotonic()
        self.replied_at = self.opened_at
        self._namespace = namespace
        self._scheme = scheme
        self._lock = threading.RLock()  # The collector may close an abandoned call at any point.
        self._reader: Caller | None = None
        self._is_broken = False  # True if it may have lost a reply
        self._starts: BareCall | None = None
        self._plans = BoundedDict[str, None](limit=PLANS_PER_STREAM)  # the hashes that the member has received
        # Replies are matched by run id, so only the first start with each id has been sent.
        self._pending: dict[bytes, deque[tuple[Caller, Request]]] = {}
        self._awaited: dict[bytes, tuple[Caller, Request]] = {}  # the starts whose outcomes will follow
        self._calls: dict[tuple[str, bytes], tuple[BareCall, list[Caller]]] = {}  # unary, by method and request

    @property
    def error(self) -> GraftError | None:
        """The reason for which its starts will get no further replies. All callers see the same instance."""
        if self._starts is not None and self._starts.is_finished:
            return self._starts.error or Unreachable(f"{self.address}: the stream has ended", address=self.address)
        return self.connection.error

    @property
    def is_rest_unread(self) -> bool:
        """True if all replies have been delivered, and no member has acted on a start without one, or ever will."""
        with self._lock:
            if not self.connection.is_ready:
                return self.connection.error is not None
            return self._starts is not None and self._starts.is_rest_unread and not self._is_broken

    @property
    def is_usable(self) -> bool:
        return not (self.is_retired or self.connection.http2.is_going_away) and self.error is None

    @property
    def is_quiet(self) -> bool:
        """True if nothing is in progress. Otherwise a start whose caller has left could be sent much later."""
        return self.connection.is_ready and not (self._pending or self._awaited or self._calls)

    @property
    def call_count(self) -> int:
        return len(self._calls)

    # Requests

    def submit(self, caller: Caller, requests: Iterable[Request], *, repeats_plan: bool = False) -> None:
        """Send starts, whose replies go to the caller."""

        def queue() -> None:
            for request in requests:
                if repeats_plan:
                    self._plans.pop(request.plan_hash, None)
                waiting = self._pending.setdefault(request.run_id, deque())
                waiting.append((caller, request))
                if len(waiting) == 1:
                    self._queue(request)
            self.connection.flush()

        self._change(queue)

    def call(self, caller: Caller, method: str, request: bytes, package: str = PACKAGE) -> BareCall:
        """Make an idempotent unary call, or join one that is in progress. The caller is woken when it finishes."""

        def queue() -> None:
            if (method, request) not in self._calls:
                call = self.connection.http2.open(self._headers(method, package))
                self._calls[method, request] = call, []
                self.connection.http2.queue(call, request, is_last=True)
                self.connection.flush()

        with self._lock:
            self._change(queue)
            call, callers = self._calls[method, request]
            callers.append(caller)
            return call

    def _headers(self, method: str, package: str = PACKAGE) -> Headers:
        return add_namespace(
            request_headers(method, self._scheme, authority_of(self.address), package), self._namespace
        )

    def _queue(self, request: Request) -> None:
        http2 = self.connection.http2
        if self._starts is None:
            max_delay = MAX_DELAY_HEADER, f"{MAX_DELAY_SECONDS:g}"
            self._starts = http2.open([*self._headers("Workflows/StartMany"), TIMEOUT_HEADER, max_delay])
        data = request.fields if remember_plan(self._plans, request.plan_hash) else request.with_plan()
        if request.run_id not in self._awaited:
            data += request.outcome_fields
        http2.queue(self._starts, data)

    # Replies

    async def wait(self, caller: Caller, seconds: float) -> None:
        """Wait for news, for at most `seconds`. It may return without any."""
        with self._lock:
            if self._reader is None:
                self._reader = caller
            interest = self.connection.interest()
        if self._reader is not caller:
            deadline = time.monotonic() + seconds
            await caller.driver.sleep(seconds)
            if time.monotonic() < deadline:
                return
            # If this process has stalled, the reply may have arrived without the reader having seen it.
        elif interest is None:
            await caller.driver.sleep(POLL_SECONDS)
        else:
            await caller.driver.wait_for(*interest, min(seconds, TICK_SECONDS))
        self.advance()

    def advance(self) -> None:
        """Process what has arrived, without waiting."""
        self._change(self._advance)

    def hand_over(self, caller: Caller) -> None:
        """Have another caller read in place of one that is leaving."""
        with self._lock:
            caller.has_left = True
            if self._reader is caller:
                self._reader = None
            if self._reader is None:
                # The newest is likely to stay longest.
                for successor in reversed(list(self.callers)):
                    if not successor.has_left:
                        successor.driver.wake()
                        break

    def _change(self, change: Callable[[], None]) -> None:
        with self._lock:
            try:
                change()
            except BaseException:
                # Ctrl-C may have struck between a write and its record, so the others must resend on a new connection.
                self._break("the call was interrupted")
                raise
            finally:
                if self.error is not None:
                    for caller in list(self.callers):
                        caller.driver.wake()

    def _break(self, reason: str) -> None:
        self._is_broken = True
        self.connection.error = Unreachable(f"{self.address}: {reason}", address=self.address)

    def _advance(self) -> None:
        self.connection.advance()
        if self._starts is not None and self._starts.replies:
            self.replied_at = time.monotonic()
            self.may_be_stale = False
            try:
                while self._starts.replies:
                    self._deliver(decode_message(START_REPLY, self._starts.replies.popleft()))
            except ValueError as error:
                self._break(f"invalid reply: {error}")
            if self._starts.unsent:
                self.connection.flush()
        for key, (call, callers) in list(self._calls.items()):
            if call.is_finished:
                del self._calls[key]
                for caller in callers:
                    caller.driver.wake()

    def _deliver(self, reply: Reply) -> None:
        run_id = reply.get("run_id", b"")
        if "outcome" in reply and run_id in self._awaited:
            caller, request = self._awaited.pop(run_id)
        elif "outcome" not in reply and run_id in self._pending:
            waiting = self._pending[run_id]
            caller, request = waiting.popleft()
            if reply.get("outcome_follows"):
                self._awaited[run_id] = caller, request
            while waiting and waiting[0][0].has_left:
                waiting.popleft()
            if waiting:
                self._queue(waiting[0][1])
            else:
                del self._pending[run_id]
        else:
            raise ValueError("it belongs to no start")
        caller.replies.append((request, reply))
        caller.driver.wake()
