"""Peer messaging over one connection per pair of members.

The member with the smaller id dials, and reconnects with backoff. Messages and snapshot chunks use separate streams so
that they have separate flow-control windows. Both sides open each stream with a `Hello` that names the cluster, the
sender and the intended receiver.

If a second process (`Hello.process`) claims the same member and data directory, the connected one is pinged. A response
means that one of them runs on a copy of the directory, so the newcomer is rejected and exits. Otherwise the newcomer
replaces it. A restarted member is never rejected, because its predecessor has already released the directory.

Delivery is best effort. Messages for an unreachable peer are dropped, since they would be stale when it returns.

Messages are msgpack arrays, `[tag, field, ...]`. The records in `graft.raft.messages` define the layout, and
tests/transport/test_wire.py pins their bytes.
"""

from __future__ import annotations

import logging
import math
import ssl
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from typing import Any, Protocol

import msgspec
import trio
from attrs import Factory, define, frozen
from google.protobuf.message import DecodeError
from grpclib.client import Handler
from grpclib.const import Status
from h2.exceptions import H2Error

from graft.errors import Denied, GraftError
from graft.interfaces import Entropy
from graft.observability.audit import Audit, AuditRecord, RepeatFilter, log_audit_record
from graft.raft.messages import InstallSnapshot, Message, SnapshotReply
from graft.security.tls import REVOKED_ERROR, ClientSecurity
from graft.transport.breaker import CircuitBreaker
from graft.transport.calls import Caller
from graft.transport.compatibility import INCOMPATIBLE, member_conflict
from graft.transport.connections import check_member, parse_address
from graft.transport.framing import frame
from graft.transport.http2 import GraftProtocol
from graft.transport.limits import Limits
from graft.transport.peer_stream import PeerStream, StreamClosed
from graft.transport.proto import graft_pb2
from graft.transport.rpc_endpoint import RpcMessage
from graft.transport.sockets import SocketTransport, Tls, dial, wait_any

_ENCODER = msgspec.msgpack.Encoder()
_DECODER: msgspec.msgpack.Decoder[Message | RpcMessage] = msgspec.msgpack.Decoder(Message | RpcMessage)

log = logging.getLogger(__name__)

NOT_YET = "not_yet"  # expected during bootstrap, as founders start at different times
DUPLICATE = "duplicate"
PING_TIMEOUT_SECONDS = 1.5  # ping timeout when a second process claims to be the same member
LANES = ("Exchange", "Snapshots")
SNAPSHOT_MESSAGES = (InstallSnapshot, SnapshotReply)


def encode_message(message: Message | RpcMessage) -> bytes:
    return _ENCODER.encode(message)


def decode_message(data: bytes | memoryview) -> Message | RpcMessage:
    """Decode a message. Malformed input only ever raises ValueError."""
    try:
        return _DECODER.decode(data)
    except (ValueError, RecursionError, OverflowError) as error:
        raise ValueError(f"invalid peer message: {error}") from None


class Receive(Protocol):
    """A callback for a batch of incoming messages."""

    def __call__(self, *messages: Message | RpcMessage) -> None: ...


@frozen
class Hello:
    """A member's handshake.

    `cluster` is the cluster id, `version` the newest supported cluster version, and `process` a random process id (0 if
    absent).
    """

    cluster: str
    member: str
    incarnation: int
    address: str
    version: int
    process: int = 0


@frozen
class PeerStatus:
    """The state of the connection to a peer. `dropped` counts the messages that were never sent."""

    member: str
    address: str
    connected: bool
    breaker: str
    queued: int
    dropped: int
    round_trip_seconds: float | None  # It is unknown until a connection's first keepalive ping.


@define(eq=False)
class _Lane:
    """The send queue of one stream to a peer, whose incarnation and process id are in `remote`.

    Invariant: `waiting_bytes` is the total length of `waiting`.
    """

    stream: PeerStream | None = None
    remote: tuple[int, int] = (0, 0)
    waiting: deque[bytes] = Factory(deque)
    unsent: bytes = b""  # the unsent part of the current batch, which `_pump` finishes
    waiting_bytes: int = 0
    dropped: int = 0
    wakeup: trio.Event = Factory(trio.Event)

    def put(self, data: bytes, limits: Limits) -> None:
        self.waiting.append(data)
        self.waiting_bytes += len(data)
        while len(self.waiting) > limits.max_queued_messages or self.waiting_bytes > limits.max_queued_bytes:
            self.waiting_bytes -= len(self.waiting.popleft())
            self.dropped += 1

    def take(self, limits: Limits) -> bytes:
        """Dequeue and frame one batch."""
        batch: list[bytes] = []
        size = 0
        while self.waiting and len(batch) < limits.max_batch_messages and size < limits.max_batch_bytes:
            data = self.waiting.popleft()
            size += len(data)
            batch.append(data)
        self.waiting_bytes -= size
        # Every release decompresses what it receives on these streams, so there is nothing to negotiate.
        compress = limits.compress_replication and limits.compresses(size) and size <= limits.max_compressed_batch_bytes
        return frame(graft_pb2.Batch(messages=batch).SerializeToString(), compress=compress)

    def clear(self) -> None:
        self.dropped += len(self.waiting)
        self.waiting.clear()
        self.waiting_bytes = 0


@define(eq=False)
class _Peer:
    id: str
    breaker: CircuitBreaker
    address: str = ""
    lanes: dict[str, _Lane] = Factory(lambda: {name: _Lane() for name in LANES})
    disconnected_at: float = -math.inf  # when the last stream closed
    address_changed: trio.Event = Factory(trio.Event)  # set when the address changes
    scope: trio.CancelScope | None = None  # cancels the dialling task
    backoff: trio.CancelScope | None = None  # cancels the current backoff


class PeerHub:
    """The gRPC implementation of `graft.interfaces.Transport`, run by `open_server(peers=...)`.

    Args:
        receive: Called on the Trio thread with incoming messages. Must not block.
        hello: Returns this member's current handshake.
        security: TLS configuration, or None for plaintext.
        on_duplicate: Called with the reason when a peer reports another process with this data directory.
    """

    def __init__(
        self,
        me: str,
        receive: Receive,
        *,
        hello: Callable[[], Hello],
        entropy: Entropy,
        security: ClientSecurity | None = None,
        limits: Limits | None = None,
        audit: Audit | None = None,
        on_duplicate: Callable[[str], None] = lambda reason: None,
    ) -> None:
        self._on_duplicate = on_duplicate
        self._me, self._receive, self._hello = me, receive, hello
        self._entropy, self._security, self._limits = entropy, security, limits or Limits()
        self._audit: Audit = audit or log_audit_record
        self._repeats = RepeatFilter()
        self._peers: dict[str, _Peer] = {}
        self._nursery: trio.Nursery | None = None
        self._context = copy_context()  # replaced in `run` by the hub's own

    # Sending

    def send(self, *messages: Message | RpcMessage) -> None:
        """Send messages without blocking, dropping those for unreachable peers.

        Each peer's messages are written immediately as one batch. Deferring to a task would add noticeably to commit
        latency.
        """
        filled: dict[int, _Lane] = {}
        for message in messages:
            peer = self._peers.get(message.target)
            if peer is None:
                continue
            lane = peer.lanes["Snapshots" if type(message) in SNAPSHOT_MESSAGES else "Exchange"]
            if lane.stream is None and not self._should_buffer(peer):
                lane.clear()  # the queued messages are stale
                lane.dropped += 1
                continue
            lane.put(encode_message(message), self._limits)
            filled[id(lane)] = lane
        for lane in filled.values():
            self._flush(lane)

    def _flush(self, lane: _Lane) -> None:
        """Write as much of the queue as possible without blocking."""
        stream = lane.stream
        if stream is None:
            return
        try:
            while lane.waiting and not lane.unsent:
                lane.unsent = stream.write(lane.take(self._limits))
        except StreamClosed:
            pass  # `_pump` sees the same error
        if lane.unsent:
            lane.wakeup.set()

    def _should_buffer(self, peer: _Peer) -> bool:
        """Return whether to buffer messages, which is the case briefly after start-up or a disconnect."""
        if self._nursery is None or (not peer.address and peer.id > self._me):
            return False
        away = trio.current_time() - peer.disconnected_at
        return peer.breaker.state == "closed" and away < self._limits.reconnect_max_seconds

    def set_address(self, member: str, address: str) -> None:
        """Set a member's address ("" if unknown), reconnecting if it changed. Raises ValueError if it is invalid."""
        if address:
            parse_address(address)
        if member == self._me:
            return
        peer = self._peer(member)
        if peer.address == address:
            return
        peer.address = address
        peer.breaker.record_success()
        peer.address_changed.set()
        self._start_dialling(peer)

    def dial_now(self, member: str) -> None:
        """Skip the reconnection backoff for a member that is known to be up."""
        peer = self._peers.get(member)
        if peer is not None and peer.lanes["Exchange"].stream is None:
            peer.breaker.record_success()
            if peer.backoff is not None:
                peer.backoff.cancel()

    def forget(self, member: str) -> None:
        """Disconnect from `member` and drop its queued messages."""
        peer = self._peers.pop(member, None)
        if peer is None:
            return
        if peer.scope is not None:
            peer.scope.cancel()
        for lane in peer.lanes.values():
            if lane.stream is not None:
                lane.stream.close()

    async def find_duplicate(self, member: str, incarnation: int, process: int) -> str:
        """Describe the conflict if another live process with this data directory is connected, or else return ""."""
        peer = self._peers.get(member)
        for lane in () if peer is None or not process else peer.lanes.values():
            stream, (known, other) = lane.stream, lane.remote
            if stream is None or known != incarnation or other in (0, process):
                continue
            limits = self._limits
            timeout = min(PING_TIMEOUT_SECONDS, limits.connect_timeout_seconds / 2, limits.keepalive_timeout_seconds)
            if await stream.is_alive(timeout):
                where = f" at {peer.address}" if peer is not None and peer.address else ""
                return (
                    f"{member}{where} is already connected to {self._me}, but another process with the same data "
                    f"directory claims to be {member}: one of the two runs on a copy"
                )
        return ""

    def statuses(self) -> tuple[PeerStatus, ...]:
        return tuple(
            PeerStatus(
                peer.id,
                peer.address,
                peer.lanes["Exchange"].stream is not None,
                peer.breaker.state,
                sum(len(lane.waiting) for lane in peer.lanes.values()),
                sum(lane.dropped for lane in peer.lanes.values()),
                None if (stream := peer.lanes["Exchange"].stream) is None else stream.protocol.round_trip_seconds,
            )
            for _, peer in sorted(self._peers.items())
        )

    def _peer(self, member: str) -> _Peer:
        peer = self._peers.get(member)
        if peer is None:
            limits = self._limits
            breaker = CircuitBreaker(
                limits.breaker_failures, limits.reconnect_min_seconds, limits.reconnect_max_seconds
            )
            peer = self._peers[member] = _Peer(member, breaker)
        return peer

    # Dialling

    async def run(self) -> None:
        """Maintain the peer connections until cancelled."""
        self._context = copy_context()
        async with trio.open_nursery() as self._nursery:
            now = trio.current_time()
            for peer in list(self._peers.values()):
                peer.disconnected_at = now
                self._start_dialling(peer)
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None  # clear it first, since a peer may connect while it is closing

    def _start(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Start a task in the hub's context, rather than the caller's."""
        assert self._nursery is not None
        self._context.copy().run(self._nursery.start_soon, function, *arguments)

    def _start_dialling(self, peer: _Peer) -> None:
        if self._nursery is not None and peer.scope is None and peer.address and peer.id > self._me:
            peer.scope = trio.CancelScope()
            self._start(self._reconnect_loop, peer)

    async def _reconnect_loop(self, peer: _Peer) -> None:
        assert peer.scope is not None
        with peer.scope:
            while True:
                peer.address_changed = trio.Event()
                if not peer.address:
                    await peer.address_changed.wait()
                    continue
                if not peer.breaker.allows(trio.current_time()):
                    await trio.sleep_until(peer.breaker.retry_at)
                    continue
                try:
                    await self._dial(peer)
                    reason = "connection closed"
                except (OSError, StreamClosed, H2Error, GraftError, trio.TooSlowError) as error:
                    reason = str(error) or "timed out"
                log.debug("connection to %s at %s: %s", peer.id, peer.address, reason)
                wait = peer.breaker.record_failure(trio.current_time(), self._entropy.u64())
                if peer.breaker.state == "open":
                    for lane in peer.lanes.values():
                        lane.clear()
                with trio.move_on_after(wait) as peer.backoff:
                    await peer.address_changed.wait()

    async def _dial(self, peer: _Peer) -> None:
        """Connect to `peer` and serve the connection until it closes."""
        limits, address = self._limits, peer.address
        tls: Tls | None = None
        with trio.fail_after(limits.connect_timeout_seconds):
            sock = await dial(parse_address(address))
            try:
                if self._security is not None:
                    tls = await self._handshake(peer, sock, address)
            except BaseException:
                sock.close()
                raise
        protocol = GraftProtocol(
            Handler(), limits, client_side=True, on_violation=self._violation_callback(peer.id, address)
        )
        transport = SocketTransport(sock, tls, limits, address, self._security)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(transport.run, protocol)
            try:
                await self._run_streams(peer, protocol, nursery)
            except (StreamClosed, H2Error, trio.TooSlowError) as error:
                problem: Exception | None = error
            else:
                problem = None
            finally:
                if hasattr(protocol, "processor"):
                    protocol.go_away(reason="closed locally")
                nursery.cancel_scope.cancel()
        if problem is not None:
            raise problem

    async def _run_streams(self, peer: _Peer, protocol: GraftProtocol, nursery: trio.Nursery) -> None:
        streams = []
        with trio.fail_after(self._limits.connect_timeout_seconds):
            await wait_any(protocol.ready, protocol.lost)
            if protocol.lost.is_set():
                raise StreamClosed("the connection was closed immediately")
            for lane in LANES:
                streams.append(await self._open_stream(peer, protocol, lane))
        peer.breaker.record_success()
        for lane, (stream, carrier) in zip(LANES, streams, strict=True):
            nursery.start_soon(self._pump, peer, lane, stream, carrier)
        await wait_any(protocol.lost, peer.address_changed, *(stream.closed for stream, _ in streams))

    async def _handshake(self, peer: _Peer, sock: Any, address: str) -> Tls:
        """Perform the TLS handshake and verify the peer's identity. Raises OSError, Denied or UsageError."""
        assert self._security is not None
        tls = Tls(self._security.current(), parse_address(address).host or None, server_side=False)
        try:
            await tls.handshake(sock)
            check_member(tls, self._security.cluster, peer.id)
        except ssl.SSLCertVerificationError as error:
            reason = "revoked" if error.verify_code == REVOKED_ERROR else "foreign_authority"
            self._audit_rejection(reason, f"{peer.id} at {address}: {error.verify_message}", address)
            raise
        except Denied as error:
            self._audit_rejection(error.reason, f"{peer.id} at {address}: {error.message}", address)
            raise
        return tls

    async def _open_stream(self, peer: _Peer, protocol: GraftProtocol, lane: str) -> tuple[PeerStream, tuple[int, int]]:
        stream = PeerStream.open(protocol, f"Raft/{lane}")
        await stream.send(self._hello_frame(peer.id))
        try:
            hello = _decode_hello(await stream.receive_first())
        except StreamClosed:
            if stream.has_status(Status.ALREADY_EXISTS):
                self._on_duplicate(stream.close_reason.removesuffix(f" (status {Status.ALREADY_EXISTS.value})"))
            raise
        problem = self._validate_hello(hello, peer.id)
        if problem is not None:
            self._audit_rejection(problem[0], f"{peer.id} at {peer.address}: {problem[1]}", peer.address)
            raise StreamClosed(problem[1])
        return stream, (hello.incarnation, hello.process)

    # Accepting

    def accept(self, lane: str, protocol: GraftProtocol, stream: Any, release: Any, caller: Caller) -> None:
        """Handle a stream opened by an authenticated member."""
        opened = PeerStream(protocol, stream, release)
        if self._nursery is None:
            return opened.reject(Status.UNAVAILABLE, "this member is not running")
        self._start(self._accept_stream, lane, opened, caller)

    async def _accept_stream(self, lane: str, stream: PeerStream, caller: Caller) -> None:
        try:
            with trio.fail_after(self._limits.connect_timeout_seconds):
                hello = _decode_hello(await stream.receive_first())
            problem = self._validate_hello(hello, caller.identity or hello.member)
            if problem is None and hello.member >= self._me:
                problem = (
                    "direction",
                    f"{hello.member} dialled {self._me}, but the member with the smaller id must dial",
                )
            if problem is None and (
                duplicate := await self.find_duplicate(hello.member, hello.incarnation, hello.process)
            ):
                problem = (DUPLICATE, duplicate)
            if problem is not None:
                name = caller.identity or caller.address
                text = f"{name} claims to be {hello.member} of {hello.cluster}: {problem[1]}"
                self._audit_rejection(problem[0], text, caller.address, caller.identity)
                status = Status.ALREADY_EXISTS if problem[0] == DUPLICATE else Status.FAILED_PRECONDITION
                return stream.reject(status, problem[1])
            stream.accept()
            await stream.send(self._hello_frame(hello.member))
            await self._pump(self._peer(hello.member), lane, stream, (hello.incarnation, hello.process))
        except StreamClosed as error:
            log.debug("stream from %s: %s", caller.identity or caller.address, error)
        except trio.TooSlowError:
            self._audit_rejection("slow", f"{caller.identity}: timed out waiting for its Hello", caller.address)
        except Exception:  # a bug must not take down the server
            log.exception("error on a stream from %s", caller.identity or caller.address)
        finally:
            stream.close()

    def _hello_frame(self, target: str) -> bytes:
        local = self._hello()
        hello = graft_pb2.Hello(
            cluster=local.cluster,
            member=local.member,
            incarnation=local.incarnation,
            target=target,
            address=local.address,
            version=local.version,
            process=local.process,
        )
        return frame(graft_pb2.Batch(hello=hello).SerializeToString())

    def _validate_hello(self, hello: Any, expected: str) -> tuple[str, str] | None:
        """Return the reason and message for rejecting `hello`, or None if it is valid."""
        local = self._hello()
        if hello.cluster != local.cluster and not (hello.cluster and local.cluster):
            return NOT_YET, "one of the members has not joined a cluster yet"
        if hello.cluster != local.cluster:
            return "foreign_cluster", f"it belongs to cluster {hello.cluster}, not to {local.cluster}"
        if hello.member != expected:
            return "identity", f"it claims to be {hello.member}, but is {expected}"
        if hello.target != self._me:
            return "target", f"it expects {hello.target}, but this is {self._me}"
        if conflict := member_conflict(hello.member, hello.version, local.version):
            return INCOMPATIBLE, conflict
        return None

    # Established streams

    async def _pump(self, peer: _Peer, name: str, stream: PeerStream, remote: tuple[int, int]) -> None:
        """Attach `stream` to its lane, replacing any older one, and flush blocked writes until it closes."""
        lane = peer.lanes[name]
        if lane.stream is not None:
            lane.stream.close()
        lane.stream, lane.remote, lane.unsent = stream, remote, b""
        stream.on_close = lambda: lane.wakeup.set()
        stream.deliver_to(self._receiver(peer.id, stream))
        try:
            self._flush(lane)
            while not stream.closed.is_set():
                if lane.stream is stream and lane.unsent:
                    await stream.send(lane.unsent)
                    lane.unsent = b""
                    self._flush(lane)
                else:
                    lane.wakeup = trio.Event()
                    await lane.wakeup.wait()
        except StreamClosed:
            pass
        finally:
            if lane.stream is stream:
                lane.stream = None
                peer.disconnected_at = trio.current_time()

    def _receiver(self, peer: str, stream: PeerStream) -> Callable[[bytes], None]:
        receive, me = self._receive, self._me

        def take(payload: bytes) -> None:
            try:
                messages = [decode_message(data) for data in graft_pb2.Batch.FromString(payload).messages]
                for message in messages:
                    if message.source != peer or message.target != me:
                        raise ValueError(f"a message from {message.source} to {message.target} came from {peer}")
            except (ValueError, DecodeError) as error:
                self._audit_rejection("message", f"{peer}: {error}", "", peer)
                stream.protocol.go_away(reason="invalid message")
                return
            receive(*messages)

        return take

    def _violation_callback(self, peer: str, address: str) -> Callable[[str, str], None]:
        return lambda reason, text: self._audit_rejection(reason, f"{peer} at {address}: {text}", address, peer)

    def _audit_rejection(self, reason: str, text: str, address: str, identity: str = "") -> None:
        if reason == NOT_YET:
            log.debug("peer not ready: %s", text)
            return
        if self._repeats.is_repeat((reason, text), trio.current_time()):
            return
        self._audit(AuditRecord(reason, text, address, identity, method="Raft/Exchange"))


def _decode_hello(payload: bytes) -> Any:
    """Decode a handshake, or raise StreamClosed."""
    try:
        batch = graft_pb2.Batch.FromString(payload)
    except DecodeError:
        raise StreamClosed("its first message is not a Hello") from None
    if not batch.HasField("hello"):
        raise StreamClosed("its first message is not a Hello")
    return batch.hello
