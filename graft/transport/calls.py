"""Server-side call handling: authorization, running the handler under Trio, and sending its reply or error."""

from __future__ import annotations

import asyncio
import logging
import math
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from functools import partial
from typing import Any

import trio
from attrs import Factory, define, frozen
from grpclib.const import Cardinality, Handler, Status
from grpclib.exceptions import GRPCError
from grpclib.health.v1 import health_pb2
from grpclib.metadata import Deadline
from grpclib.server import Stream

from graft.errors import GraftError, Rejected
from graft.namespaces import DEFAULT_NAMESPACE
from graft.observability.audit import Audit, AuditRecord, RepeatFilter
from graft.observability.correlation import REQUEST_ID_HEADER, start_request
from graft.security.roles import ROLES
from graft.transport.bridge import Bridge, ToAsyncio, ToTrio, unwrap
from graft.transport.framing import send_many
from graft.transport.grpclib_adapter import can_send_trailers, has_sent_message, http2_stream
from graft.transport.health import Health
from graft.transport.http2 import Headers
from graft.transport.limits import Limits
from graft.transport.lineage import HEADER as SUPERSEDED_HEADER
from graft.transport.lineage import Lineage
from graft.transport.methods import METHODS, PACKAGE, allowed_roles, describe_requirement, may_call
from graft.transport.rate_limits import RATE_LIMITED, RateLimiter
from graft.transport.statuses import TRAILER, encode_error, error_to_status, status_message

log = logging.getLogger(__name__)

MAX_CONCURRENT_REQUESTS = 256  # per stream; beyond this, flow control pushes back on the client
CARDINALITIES = {
    (False, False): Cardinality.UNARY_UNARY,
    (True, False): Cardinality.STREAM_UNARY,
    (False, True): Cardinality.UNARY_STREAM,
    (True, True): Cardinality.STREAM_STREAM,
}


@frozen
class Caller:
    """The client of a call.

    Over plaintext and Unix sockets, `identity` is empty and all roles are granted. `user` is the OS user of a Unix
    socket peer. `roles` holds all of the caller's grants, and `namespace` is the one that this call names.
    """

    identity: str
    roles: frozenset[str]
    address: str
    cluster: str = ""
    expires_at: float = float("inf")  # certificate expiry, in Unix seconds
    user: str = ""
    pid: int = 0  # Unix socket peers only; 0 if unknown
    namespace: str = DEFAULT_NAMESPACE

    @property
    def display_name(self) -> str:
        """The name to record in a run's history, or "" if unknown."""
        return self.identity or self.user

    @property
    def rate_limit_key(self) -> str:
        """The certificate's name, or the host of a plaintext client. Members and Unix socket peers have none."""
        if self.identity:
            return "" if "member" in self.roles else self.identity
        return "" if self.address.startswith("unix:") else self.address.rpartition(":")[0]


def anonymous_caller(address: str, user: str = "", pid: int = 0) -> Caller:
    return Caller("", ROLES, address, user=user, pid=pid)


# A client-streaming handler receives an async iterator instead of a single request. A method with the `each` rule
# has a unary handler, which is called concurrently for every request in the stream.
UnaryHandler = Callable[[Any, Caller], Awaitable[Any]]
StreamHandler = Callable[[Any, Caller], AsyncGenerator[Any, None]]
Services = Mapping[str, Mapping[str, UnaryHandler | StreamHandler]]


@define(eq=False)
class Call:
    """A call in progress. `reading_since` is its start on Trio's clock, or None once the request has arrived."""

    method: str
    caller: Caller
    stream: Any
    task: asyncio.Task[Any] | None
    reading_since: float | None
    is_watch: bool = False  # shutdown does not wait for it; the client resumes on another member


@define
class CallDispatcher:
    """An adapter from Graft's handlers to grpclib's. It tracks `running` calls for graceful shutdown."""

    bridge: Bridge
    loop: asyncio.AbstractEventLoop
    limits: Limits
    audit: Audit
    wall: Callable[[], float]  # seconds since the Unix epoch
    running: set[Call]
    lineage: Callable[[], Lineage]
    _limiter: RateLimiter = Factory(lambda self: RateLimiter(self.limits.rates), takes_self=True)
    _repeats: RepeatFilter = Factory(RepeatFilter)

    def mapping(self, services: Services, health: Health) -> dict[str, Handler]:
        """Return the grpclib handlers by request path."""
        handlers = {}
        for service, methods in services.items():
            for method, handler in methods.items():
                spec = METHODS[f"{service}/{method}"]
                cardinality = CARDINALITIES[spec.client_streaming, spec.server_streaming]
                handlers[f"/{PACKAGE}.{service}/{method}"] = self._handler(
                    f"{service}/{method}", handler, cardinality, spec.request, spec.reply
                )
        request, reply = health_pb2.HealthCheckRequest, health_pb2.HealthCheckResponse
        for method, handler, cardinality in (
            ("Check", health.check, Cardinality.UNARY_UNARY),
            ("Watch", health.watch, Cardinality.UNARY_STREAM),
        ):
            path = f"/grpc.health.v1.Health/{method}"
            handlers[path] = self._handler(f"Health/{method}", handler, cardinality, request, reply)
        return handlers

    def guard(self, method: str, handler: Handler) -> Handler:
        """Add authorization to a native grpclib handler."""

        async def guarded(stream: Any) -> None:
            self.authorize(method, http2_stream(stream).caller)
            await handler.func(stream)

        return handler._replace(func=guarded)

    def authorize(self, method: str, caller: Caller) -> None:
        """Audit the call and raise GRPCError unless `caller` may call `method`."""
        name = caller.identity or caller.address
        if self.wall() > caller.expires_at:
            text, reason, status = f"the certificate of {name} has expired", "expired", Status.UNAUTHENTICATED
        elif not may_call(method, caller.roles, caller.namespace):
            text = f"{name} ({', '.join(sorted(caller.roles))}) may not call {method}"
            if allowed_roles(method):
                text += f", which requires {describe_requirement(method, caller.roles, caller.namespace)}"
            reason, status = "role", Status.PERMISSION_DENIED
        else:
            return
        roles, namespace = tuple(sorted(caller.roles)), caller.namespace if method.startswith("Workflows/") else ""
        self.audit(AuditRecord(reason, text, caller.address, caller.identity, roles, method, namespace=namespace))
        raise GRPCError(status, text)

    def _check_rate(self, method: str, caller: Caller) -> None:
        """Count a call, or raise Rejected. Health checks are free."""
        if method not in METHODS or not (key := caller.rate_limit_key):
            return
        try:
            self._limiter.check(key, trio.current_time())
        except Rejected as error:
            if not self._repeats.is_repeat((key, error.reason), trio.current_time()):
                roles = tuple(sorted(caller.roles))
                self.audit(AuditRecord(error.reason, error.message, caller.address, caller.identity, roles, method))
            raise

    def _handler(
        self, method: str, function: Callable[..., Any], cardinality: Cardinality, request: type, reply: type
    ) -> Handler:
        serve = self._serve_stream if cardinality.server_streaming else self._serve_unary

        async def handle(stream: Stream[Any, Any]) -> None:
            h2_stream = http2_stream(stream)
            caller = h2_stream.caller
            call = Call(
                method, caller, h2_stream, asyncio.current_task(), trio.current_time(), cardinality.server_streaming
            )
            self.running.add(call)
            start_request(stream.metadata and stream.metadata.get(REQUEST_ID_HEADER))
            if method in METHODS and METHODS[method].is_incompressible:
                h2_stream.accepts_gzip = False
            try:
                self._check_rate(method, caller)
                self.authorize(method, caller)
                await self._exchange_lineage(stream, method)
                await serve(stream, call, function, cardinality.client_streaming)
            except Exception as error:
                await self._send_error(stream, method, unwrap(error))
            finally:
                self.running.discard(call)

        return Handler(handle, cardinality, request, reply)

    async def _exchange_lineage(self, stream: Any, method: str) -> None:
        """Reject a client of a later cluster, and send the response headers unless they can wait for a reply."""
        lineage = self.lineage()
        lineage.check_request(stream.metadata.get(SUPERSEDED_HEADER, ""))
        if lineage.superseded or (method in METHODS and METHODS[method].is_concurrent):
            await stream.send_initial_metadata(metadata=lineage.response_headers())

    async def _send_error(self, stream: Any, method: str, error: BaseException) -> None:
        if isinstance(error, GRPCError):
            raise error
        status, text, metadata = _error_reply(method, error)
        if can_send_trailers(stream):
            await stream.send_trailing_metadata(status=status, status_message=text, metadata=metadata)

    async def _request(self, stream: Any, call: Call, streaming: bool) -> tuple[Any, Any]:
        """Return `(request, None)`, or for a client stream `(iterator, reader task)`."""
        if streaming:
            call.reading_since = None
            requests: ToTrio[Any] = ToTrio(self.loop)
            return requests, self.loop.create_task(self._read(stream, call, requests))
        request = await self._receive(stream, call)
        call.reading_since = None
        if request is None:
            raise GRPCError(Status.INVALID_ARGUMENT, "the call ended without a request")
        return request, None

    async def _receive(self, stream: Any, call: Call) -> Any:
        """Return the next request, or None at the end of the stream. Malformed requests are audited."""
        try:
            return await stream.recv_message()
        except GRPCError as error:
            caller = call.caller
            text = f"rejected a message from {caller.identity or caller.address} to {call.method}: {error.message}"
            roles = tuple(sorted(caller.roles))
            self.audit(AuditRecord("message", text, caller.address, caller.identity, roles, call.method))
            raise

    async def _read(self, stream: Any, call: Call, requests: ToTrio[Any]) -> None:
        try:
            while (request := await self._receive(stream, call)) is not None:
                await requests.put(request)
        except Exception as error:
            requests.close(error)
        finally:
            requests.close()

    async def _serve_unary(self, stream: Any, call: Call, function: Callable[..., Any], streaming: bool) -> None:
        request, reader = await self._request(stream, call, streaming)
        try:
            reply = await self.bridge.start(self._call_with_timeout, function, request, call.caller)
            await stream.send_message(reply)
        finally:
            if reader is not None:
                reader.cancel()

    async def _call_with_timeout(self, function: Callable[..., Awaitable[Any]], request: Any, caller: Caller) -> Any:
        with trio.move_on_after(self.limits.call_timeout_seconds):
            return await function(request, caller)
        raise GRPCError(Status.DEADLINE_EXCEEDED, f"no response within {self.limits.call_timeout_seconds:g} s")

    async def _serve_stream(self, stream: Any, call: Call, function: Callable[..., Any], streaming: bool) -> None:
        request, reader = await self._request(stream, call, streaming)
        replies: ToAsyncio[Any] = ToAsyncio(self.loop)
        is_concurrent = call.method in METHODS and METHODS[call.method].is_concurrent
        produce: Any = partial(_produce_concurrently, self._limiter) if is_concurrent else _produce
        producer = self.bridge.start(produce, function, request, call.caller, replies)
        producer.add_done_callback(lambda done: replies.close())
        try:
            while batch := await replies.get_batch():
                if not has_sent_message(stream):
                    await stream.send_message(batch.pop(0))
                if batch:
                    await send_many(http2_stream(stream), batch)
            await producer
        finally:
            producer.cancel()
            if reader is not None:
                reader.cancel()


def _error_reply(method: str, error: BaseException) -> tuple[Status, str, dict[str, bytes | str]]:
    """Return the status, message and metadata to send for `error`."""
    if isinstance(error, GraftError):
        metadata: dict[str, bytes | str] = {TRAILER: encode_error(error)}
        if isinstance(error, Rejected) and error.reason == RATE_LIMITED:
            metadata["retry-after"] = str(error.retry_after)
        return error_to_status(error), status_message(error.message), metadata
    # Do not expose the traceback to the client.
    log.error("%s failed", method, exc_info=error)
    return Status.INTERNAL, f"{method} failed; see the server's log", {}


def parse_timeout(headers: Headers) -> float | None:
    """Return the call's timeout in seconds, or None if the headers are not valid gRPC."""
    values = dict(headers)
    is_grpc = values.get(":method") == "POST" and values.get("te") == "trailers"
    if not is_grpc or values.get("content-type") not in ("application/grpc", "application/grpc+proto"):
        return None
    try:
        deadline = Deadline.from_headers(headers)
    except ValueError:
        return None
    return math.inf if deadline is None else deadline.time_remaining()


def check_services(services: Services) -> None:
    """Raise ValueError if a service or method is not defined in graft.proto."""
    for service, methods in services.items():
        unknown = [method for method in sorted(methods) if f"{service}/{method}" not in METHODS]
        if unknown or not any(spec.service == service for spec in METHODS.values()):
            raise ValueError(f"graft.proto has no {service} {', '.join(unknown)}".strip())


async def _produce(function: StreamHandler, request: Any, caller: Caller, replies: ToAsyncio[Any]) -> None:
    async with aclosing(function(request, caller)) as items:
        async for item in items:
            await replies.put(item)


async def _produce_concurrently(
    limiter: RateLimiter, handler: UnaryHandler, requests: ToTrio[Any], caller: Caller, replies: ToAsyncio[Any]
) -> None:
    """Handle each request in its own task. Handlers start in arrival order, and the first error fails the stream.

    Requests beyond the caller's rate limit are delayed, since rejecting one would make the client resend the others.
    """
    key = caller.rate_limit_key
    slots = trio.Semaphore(MAX_CONCURRENT_REQUESTS)
    pending: deque[Any] = deque()  # not a task argument, because Trio may start tasks in any order

    async def handle_next() -> None:
        await replies.put(await handler(pending.popleft(), caller))
        slots.release()

    try:
        async with trio.open_nursery() as nursery:
            async for request in requests:
                while key and (delay := limiter.try_acquire(key, trio.current_time())):  # noqa: ASYNC110 - not a poll
                    await trio.sleep(delay)
                try:
                    slots.acquire_nowait()  # no checkpoint, so that a burst of requests shares a write batch
                except trio.WouldBlock:
                    await slots.acquire()
                pending.append(request)
                nursery.start_soon(handle_next)
    except ExceptionGroup as group:
        raise group.exceptions[0] from None  # noqa: ASYNC123 - a stream has only one status
