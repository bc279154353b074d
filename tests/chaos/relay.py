"""TCP relays between members that can be delayed or cut in each direction independently.

Members advertise their relay's address, so all peer traffic passes through it. The caller is identified by its source
port (`whose`). A cut link stalls data rather than losing it. Healing resumes delivery, or closes the connection if
`drop` is set. A delay shifts each chunk by the same time, so it adds latency without limiting the message rate.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

import trio
from attrs import define

CHUNK = 1 << 16
WINDOW_CHUNKS = 256  # in flight per direction, before the sender feels backpressure


@define(eq=False)
class _Link:
    """A connection opened by `source` to `target`."""

    source: str | None
    target: str
    scope: trio.CancelScope


class Relays:
    """One listener per member, running in `nursery`."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self.whose: Callable[[int, int], str | None] = lambda port, relay_port: None
        self.delay_seconds: Callable[[str | None, str | None], float] = lambda sender, receiver: 0.0
        self._cut: set[tuple[str, str]] = set()  # (from, to)
        self._changed = trio.Event()
        self._links: set[_Link] = set()
        self._listening: dict[tuple[str | None, str], trio.CancelScope] = {}

    async def add(self, target: str, port: int, source: str | None = None) -> str:
        """Start a relay to `target` on `port`, replacing any previous one, and return its address.

        With `source`, the relay is an additional one, whose callers all count as `source`.
        """
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        if (source, target) in self._listening:
            self._listening[source, target].cancel()
        scope = self._listening[source, target] = trio.CancelScope()

        async def handle(stream: trio.SocketStream) -> None:
            await self._relay(stream, source, target, port)

        async def listen() -> None:
            with scope:
                await trio.serve_listeners(handle, [listener])

        self._nursery.start_soon(listen)
        return f"127.0.0.1:{listener.socket.getsockname()[1]}"

    def cut(self, source: str, target: str) -> None:
        """Block traffic from `source` to `target`, but not the reverse."""
        self._cut.add((source, target))
        self._change()

    def isolate(self, member: str, others: Iterable[str]) -> None:
        """Block all traffic between `member` and `others`."""
        for other in others:
            if other != member:
                self._cut |= {(member, other), (other, member)}
        self._change()

    def heal(self, *, drop: bool = False) -> None:
        """Restore all links. With `drop`, close the stalled connections instead of resuming them."""
        if drop:
            for link in list(self._links):
                if link.source is not None and self._cut & {(link.source, link.target), (link.target, link.source)}:
                    link.scope.cancel()
        self._cut.clear()
        self._change()

    def _change(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def _relay(self, dialled: trio.SocketStream, source: str | None, target: str, port: int) -> None:
        link = _Link(source, target, trio.CancelScope())
        self._links.add(link)
        try:
            async with dialled:
                ports = dialled.socket.getpeername()[1], dialled.socket.getsockname()[1]
                source = link.source = source or self.whose(*ports)
                with link.scope:
                    await self._passes(source, target)  # connecting over a cut link hangs too
                    async with await trio.open_tcp_stream("127.0.0.1", port) as there, trio.open_nursery() as nursery:
                        nursery.start_soon(self._pump, dialled, there, source, target, nursery.cancel_scope)
                        nursery.start_soon(self._pump, there, dialled, target, source, nursery.cancel_scope)
        except OSError, trio.BrokenResourceError, trio.ClosedResourceError:
            pass  # the target is down, so the caller sees a disconnect
        finally:
            self._links.discard(link)

    async def _pump(
        self,
        source: trio.SocketStream,
        target: trio.SocketStream,
        sender: str | None,
        receiver: str | None,
        both: trio.CancelScope,
    ) -> None:
        sent, in_flight = trio.open_memory_channel[tuple[float, bytes]](WINDOW_CHUNKS)

        async def receive() -> None:
            with sent, suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                while data := await source.receive_some(CHUNK):
                    await self._passes(sender, receiver)
                    await sent.send((trio.current_time() + self.delay_seconds(sender, receiver), data))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive)
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                async for arrival, data in in_flight:
                    if arrival > trio.current_time():
                        await trio.sleep_until(arrival)
                    await self._passes(sender, receiver)
                    await target.send_all(data)
            both.cancel()

    async def _passes(self, sender: str | None, receiver: str | None) -> None:
        while (sender, receiver) in self._cut:
            await self._changed.wait()
