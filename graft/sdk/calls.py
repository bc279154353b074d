"""Calls from the host to the methods of an engine's `Session`.

Each call has its own socket, so threads and tasks need no dispatcher, and closing the socket cancels the call.
"""

from __future__ import annotations

import socket
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from graft.app.location import Location
from graft.errors import GraftError
from graft.sdk.messages import READ_BYTES, encode, pop_message
from graft.sdk.processes import EngineProcess, engines
from graft.sdk.waiters import Waiter

MAX_ENGINES: Final = 3  # that may exit during one call


def notify(text: str) -> None:
    """Print a line on the host's standard error."""
    if sys.stderr is not None:
        with suppress(OSError, ValueError):
            sys.stderr.write(f"{text}\n")


@contextmanager
def transfer_directory() -> Iterator[Path]:
    """Yield a private directory for the payloads of one call."""
    with tempfile.TemporaryDirectory(prefix="graft-", ignore_cleanup_errors=True) as directory:
        yield Path(directory)


async def call(
    waiter: Waiter, location: Location, method: str, *arguments: Any, on_item: Callable[[Any], object] = notify
) -> Any:
    """Call a method and return its result. `on_item` receives what it streams in the meantime.

    If the engine or the owner of the data directory exits, the call is repeated with the current state of `arguments`.
    """
    tried: list[EngineProcess] = []
    shutdowns = engines.shutdowns
    while True:
        channel, engine = await _connect(waiter, location)
        with channel, suppress(ConnectionError):
            await _send(waiter, channel, encode((method, arguments)))
            return await _receive(waiter, channel, on_item)
        if engines.shutdowns != shutdowns:
            raise GraftError("the engine was shut down during this call")
        if engine not in tried:
            tried.append(engine)
        if len(tried) >= MAX_ENGINES:
            hint = 'if a task crashes the interpreter or runs out of memory, isolate it with `executor="process"`'
            raise GraftError(f"the engine process exited {len(tried)} times", hint=engine.last_output() or hint)


async def post(waiter: Waiter, location: Location, method: str, *arguments: Any) -> None:
    """Call a method without waiting for it."""
    channel, _ = await _connect(waiter, location)
    with channel, suppress(ConnectionError):
        await _send(waiter, channel, encode((method, arguments)))


async def _connect(waiter: Waiter, location: Location) -> tuple[socket.socket, EngineProcess]:
    ours, theirs = socket.socketpair()
    with theirs:
        try:
            ours.setblocking(False)
            while isinstance(engine := engines.offer(location, theirs), socket.socket):
                with engine as backlog:
                    await waiter.ready(backlog, write=True)
        except BaseException:
            ours.close()
            raise
    return ours, engine


async def _send(waiter: Waiter, channel: socket.socket, data: bytes) -> None:
    unsent = memoryview(data)
    while unsent:
        try:
            unsent = unsent[channel.send(unsent) :]
        except BlockingIOError:
            await waiter.ready(channel, write=True)


async def _receive(waiter: Waiter, channel: socket.socket, on_item: Callable[[Any], object]) -> Any:
    buffer = bytearray()
    while True:
        match pop_message(buffer):
            case ("result", result):
                return result
            case ("error", error):
                raise error
            case ("item", item):
                on_item(item)
            case ("notice", text):
                notify(f"graft: {text}")
            case None:
                await waiter.ready(channel)
                if not (data := channel.recv(READ_BYTES)):
                    raise ConnectionResetError
                buffer += data
