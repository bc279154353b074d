"""The effects of flow functions in production, where they are not refused as under `app.testing()`."""

import asyncio
import socket
from contextlib import suppress

import graft
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync


def test_each_line_gets_one_warning_and_stopping_the_worker_has_no_effect(app, tmp_path, caplog):
    unwound = []

    def send(text):
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.sendto(text, receiver.getsockname())

    async def serve():
        async for request in graft.requests("ping"):
            await request.reply()

    @app.flow
    async def notifies():
        send(b"reserved")
        (tmp_path / "note").touch()
        await serve()

    @app.flow
    async def reports_cancellation():
        try:
            await serve()
        except asyncio.CancelledError:
            send(b"cancelled")
            raise
        finally:
            unwound.append(True)

    received = []
    with socket.socket(type=socket.SOCK_DGRAM) as receiver:
        receiver.bind(("127.0.0.1", 0))
        with app:
            for flow in (notifies, notifies, reports_cancellation):
                flow.enqueue().request("ping", timeout=DEFAULT_TIMEOUT_SECONDS)
        until_sync(lambda: unwound)
        with suppress(BlockingIOError):
            while True:
                received.append(receiver.recv(100, socket.MSG_DONTWAIT))

    assert received == [b"reserved"] * 2
    network, file = (message for message in caplog.messages if "has a warning" in message)
    assert f"test_flow_effects.py:{send.__code__.co_firstlineno + 2}: an async flow should not use the net" in network
    assert "should not change a file" in file
