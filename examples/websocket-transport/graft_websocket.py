"""A transport over WebSockets. To use another carrier of messages, keep `MessageStream` and replace the rest."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio
from wsproto import ConnectionType, WSConnection, events
from wsproto.utilities import ProtocolError

from graft.config import Settings

MAX_MESSAGE_BYTES = 64 * 1024
CLOSE_SECONDS = 1
DISCONNECTED = (trio.BrokenResourceError, trio.ClosedResourceError, trio.EndOfChannel)


class MessageStream(trio.abc.Stream):
    """A byte stream over a channel that delivers each message once and in order."""

    def __init__(self, channel: trio.abc.Channel[bytes]) -> None:
        self._channel = channel
        self._unread = b""

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        for start in range(0, len(data), MAX_MESSAGE_BYTES):
            await self._channel.send(bytes(data[start : start + MAX_MESSAGE_BYTES]))

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        with suppress(trio.EndOfChannel):
            # An empty message must not look like the end of the stream.
            while not self._unread:
                self._unread = await self._channel.receive()
        data = self._unread[:max_bytes]
        self._unread = self._unread[len(data) :]
        return data

    async def aclose(self) -> None:
        await self._channel.aclose()


class WebSocket(trio.abc.Channel[bytes]):
    """A channel of binary messages. A long one is received in chunks, so a peer cannot make it buffer much."""

    def __init__(self, stream: trio.SocketStream, side: ConnectionType) -> None:
        self._stream = stream
        self._protocol = WSConnection(side)
        self._send_lock = trio.Lock()

    async def send(self, value: bytes) -> None:
        await self.send_event(events.BytesMessage(value))

    async def receive(self) -> bytes:
        while True:
            match await self.receive_event():
                case events.BytesMessage(data=data):
                    return bytes(data)
                case events.Ping() as ping:
                    await self.send_event(ping.response())
                case events.CloseConnection() | events.TextMessage():
                    raise trio.EndOfChannel

    async def aclose(self) -> None:
        async with self._stream:
            with trio.move_on_after(CLOSE_SECONDS), suppress(*DISCONNECTED):
                await self.send_event(events.CloseConnection(code=1000))

    async def send_event(self, event: events.Event) -> None:
        try:
            async with self._send_lock:
                await self._stream.send_all(self._protocol.send(event))
        except ProtocolError as error:
            raise trio.BrokenResourceError(str(error)) from error

    async def receive_event(self) -> events.Event:
        try:
            while (event := next(self._protocol.events(), None)) is None:
                data = await self._stream.receive_some()
                if not data:
                    raise trio.EndOfChannel
                self._protocol.receive_data(data)
        except (ProtocolError, UnicodeError) as error:
            raise trio.BrokenResourceError(str(error)) from error
        return event


class WebSocketListener(trio.abc.Listener[MessageStream]):
    """A listener that runs each handshake in a separate task, so that a silent client delays no other."""

    def __init__(self, listeners: list[trio.SocketListener], timeout_seconds: float) -> None:
        self._listeners = listeners
        self._timeout_seconds = timeout_seconds
        self._scope = trio.CancelScope()
        self._sender, self._receiver = trio.open_memory_channel[MessageStream](0)

    async def run(self) -> None:
        with self._scope, self._receiver:
            async with trio.open_nursery() as nursery:
                for listener in self._listeners:
                    nursery.start_soon(self._accept_connections, listener, nursery)

    async def accept(self) -> MessageStream:
        return await self._receiver.receive()

    async def aclose(self) -> None:
        self._scope.cancel()
        for listener in self._listeners:
            await trio.aclose_forcefully(listener)

    async def _accept_connections(self, listener: trio.SocketListener, nursery: trio.Nursery) -> None:
        while True:
            try:
                nursery.start_soon(self._handshake, await listener.accept())
            except OSError:
                # The process may be out of file descriptors until other connections close.
                await trio.sleep(0.1)

    async def _handshake(self, stream: trio.SocketStream) -> None:
        websocket = WebSocket(stream, ConnectionType.SERVER)
        with suppress(trio.TooSlowError, *DISCONNECTED):
            async with close_on_error(stream):
                with trio.fail_after(self._timeout_seconds):
                    await websocket.receive_event()
                    await websocket.send_event(events.AcceptConnection())
                await self._sender.send(MessageStream(websocket))


class WebSocketTransport:
    def __init__(self, nursery: trio.Nursery, timeout_seconds: float) -> None:
        self._nursery = nursery
        self._timeout_seconds = timeout_seconds

    async def connect(self, address: str) -> MessageStream:
        stream = await trio.open_tcp_stream(*split_address(address))
        websocket = WebSocket(stream, ConnectionType.CLIENT)
        async with close_on_error(stream):
            with suppress(*DISCONNECTED):
                await websocket.send_event(events.Request(host=address, target="/"))
                if isinstance(await websocket.receive_event(), events.AcceptConnection):
                    return MessageStream(websocket)
            raise ConnectionError(f"{address} did not accept a WebSocket; check its `transport.kind`")

    async def listen(self, address: str) -> WebSocketListener:
        host, port = split_address(address)
        listener = WebSocketListener(await trio.open_tcp_listeners(port, host=host), self._timeout_seconds)
        self._nursery.start_soon(listener.run)
        return listener


def split_address(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


@asynccontextmanager
async def close_on_error(stream: trio.SocketStream) -> AsyncIterator[None]:
    try:
        yield
    except BaseException:
        await trio.aclose_forcefully(stream)
        raise


@asynccontextmanager
async def open_transport(settings: Settings) -> AsyncIterator[WebSocketTransport]:
    async with trio.open_nursery() as nursery:
        yield WebSocketTransport(nursery, settings.transport.connect_timeout)
        nursery.cancel_scope.cancel()
