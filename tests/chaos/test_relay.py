"""The delay of a relay, on which the figures for regions depend."""

import trio

from tests.chaos.relay import Relays


async def test_delayed_chunks_travel_concurrently_and_arrive_before_the_close(nursery, mock_clock):
    relays = Relays(nursery)
    entered, chunks = trio.open_memory_channel(3)
    relays.delay_seconds = lambda *link: entered.send_nowait(link) or 5.0
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    host, port = (await relays.add("b", listener.socket.getsockname()[1], "a")).split(":")
    async with listener, await trio.open_tcp_stream(host, int(port)) as sender, await listener.accept() as receiver:
        for chunk in (b"1", b"2", b"3"):
            await sender.send_all(chunk)
            assert await chunks.receive() == ("a", "b")
        await sender.send_eof()
        mock_clock.jump(4)
        await trio.testing.wait_all_tasks_blocked()
        assert not receiver.socket.is_readable()
        mock_clock.jump(1)
        assert b"".join([chunk async for chunk in receiver]) == b"123"
