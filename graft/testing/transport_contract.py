"""The contract tests that every custom transport must pass. Each calls `trio.run`, so no pytest plugin is needed."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from random import Random
from typing import Any, Final

import pytest
import trio
from trio.abc import Listener, Stream

from graft.transport.custom import StreamTransport

Open = Callable[[], AbstractAsyncContextManager[StreamTransport]]
TIMEOUT_SECONDS: Final = 60
LARGE_BYTES: Final = 4 * 2**20


def _with_transports(test: Callable[[Any, StreamTransport, StreamTransport, str], Awaitable[None]]) -> Any:
    """Turn `test` into a pytest method that runs it with two instances of the transport."""

    def run(self: Any, open_transport: Open, address: str) -> None:
        async def main() -> None:
            with trio.fail_after(TIMEOUT_SECONDS):
                async with open_transport() as server, open_transport() as client:
                    await test(self, server, client, address)

        trio.run(main)

    return run


@asynccontextmanager
async def _connected(listener: Listener[Any], client: StreamTransport, address: str) -> AsyncIterator[list[Stream]]:
    """Yield the connecting and the accepting end of a new stream."""
    accepted: list[Stream] = []

    async def accept() -> None:
        accepted.append(await listener.accept())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(accept)
        stream = await client.connect(address)
    async with stream, accepted[0]:
        yield [stream, *accepted]


async def _transfer(source: Stream, target: Stream, data: bytes) -> None:
    received = bytearray()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(source.send_all, data)
        while len(received) < len(data) and (chunk := await target.receive_some(len(data))):
            received += chunk
    assert received == data, "bytes were lost, reordered or changed"


class TransportContract:
    """A pytest base class. Subclasses define two fixtures.

    `open_transport` is a function that opens a new instance of the transport, and `address` is an unused address.
    """

    @_with_transports
    async def test_streams_are_full_duplex(
        self, server: StreamTransport, client: StreamTransport, address: str
    ) -> None:
        async with (
            await server.listen(address) as listener,
            _connected(listener, client, address) as (left, right),
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(_transfer, left, right, Random(1).randbytes(LARGE_BYTES))
            nursery.start_soon(_transfer, right, left, Random(2).randbytes(LARGE_BYTES))

    @_with_transports
    async def test_unread_stream_does_not_block_others(
        self, server: StreamTransport, client: StreamTransport, address: str
    ) -> None:
        async with await server.listen(address) as listener, AsyncExitStack() as stack:
            stalled, *others = [
                await stack.enter_async_context(_connected(listener, client, address)) for _ in range(8)
            ]
            async with trio.open_nursery() as nursery:
                nursery.start_soon(stalled[0].send_all, bytes(LARGE_BYTES))
                for number, (left, right) in enumerate(others):
                    await _transfer(left, right, b"stream %d" % number)
                nursery.cancel_scope.cancel()

    @_with_transports
    async def test_close_delivers_pending_data(
        self, server: StreamTransport, client: StreamTransport, address: str
    ) -> None:
        async def send_and_close(stream: Stream) -> None:
            async with stream:
                await stream.send_all(bytes(LARGE_BYTES))

        async with await server.listen(address) as listener:
            for sender in (0, 1):
                async with _connected(listener, client, address) as ends, trio.open_nursery() as nursery:
                    nursery.start_soon(send_and_close, ends[sender])
                    assert sum([len(chunk) async for chunk in ends[1 - sender]]) == LARGE_BYTES

    @_with_transports
    async def test_waits_are_cancellable(self, server: StreamTransport, client: StreamTransport, address: str) -> None:
        async with await server.listen(address) as listener, _connected(listener, client, address) as (left, _):
            for wait in (listener.accept, left.receive_some):
                with trio.move_on_after(0.01) as scope:
                    await wait()
                assert scope.cancelled_caught

    @_with_transports
    async def test_address_is_reachable_only_while_listening(
        self, server: StreamTransport, client: StreamTransport, address: str
    ) -> None:
        for _ in range(2):
            with pytest.raises(OSError):  # noqa: PT011 - the message is the plugin's
                await client.connect(address)
            async with await server.listen(address) as listener, _connected(listener, client, address) as (left, right):
                await _transfer(left, right, b"hello")

    @_with_transports
    async def test_address_in_use_is_rejected(
        self, server: StreamTransport, client: StreamTransport, address: str
    ) -> None:
        async with await server.listen(address):
            with pytest.raises(OSError):  # noqa: PT011
                await client.listen(address)
