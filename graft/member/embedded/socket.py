"""The Unix socket through which other processes reach the owner of a data directory.

The socket listens from the start, but gRPC is imported only when the first client connects. Access to the socket grants
every role, so only its owner may open it.
"""

from __future__ import annotations

import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import trio

from graft.member.embedded.engine import Embedded
from graft.member.embedded.socket_calls import SocketCalls
from graft.storage.lock import LOCK, SOCKET_NAME
from graft.storage.owner_socket import short_path

BACKLOG: Final = 64


def listen(data: Path) -> socket.socket:
    """Bind the socket, replacing any stale one. This process must own the directory."""
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        with suppress(FileNotFoundError):
            os.unlink(data / SOCKET_NAME)
        with short_path(data) as path:
            sock.bind(path)
        os.chmod(data / SOCKET_NAME, 0o600)  # before listening, so that no other user can ever connect
        sock.listen(BACKLOG)
    except BaseException:
        sock.close()
        raise
    return sock


@asynccontextmanager
async def open_socket(
    engine: Embedded, data: Path, on_failure: Callable[[str], None] = lambda text: None
) -> AsyncIterator[SocketCalls]:
    """Serve `engine` on the data directory's socket until the block exits.

    If the socket cannot be opened or stops working, `on_failure` receives a message and the engine keeps running.
    """
    calls = SocketCalls()
    try:
        sock = listen(data)
    except OSError as error:
        on_failure(f"other processes cannot reach this one: {error.strerror or error}")
        yield calls
        return
    file = _inode(data / SOCKET_NAME)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_serve, engine, data, sock, calls, on_failure)
            try:
                yield calls
            finally:
                nursery.cancel_scope.cancel()
    finally:
        # Another inode belongs to a new owner. Without its lock file the directory is being deleted, and
        # `shutil.rmtree` fails if a file that it has listed disappears.
        if file is not None and _inode(data / SOCKET_NAME) == file and _inode(data / LOCK) is not None:
            with suppress(OSError):
                os.unlink(data / SOCKET_NAME)
        sock.close()


def _inode(path: Path) -> tuple[int, int] | None:
    """Return the device and inode of a file, if it exists. An inode is not reused while it is open."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_dev, status.st_ino


async def _serve(
    engine: Embedded, data: Path, sock: socket.socket, calls: SocketCalls, on_failure: Callable[[str], None]
) -> None:
    await trio.lowlevel.wait_readable(sock)
    calls.total += 1  # The owner must not exit as if it were alone while the first call waits for the import.
    try:
        serve = await trio.to_thread.run_sync(_import_server)
        await serve(engine, data, sock, calls)
    except Exception as error:
        on_failure(f"other processes can no longer reach this one: {type(error).__name__}: {error}")


def _import_server() -> Callable[[Embedded, Path, socket.socket, SocketCalls], Awaitable[None]]:
    """Import the server. This is slow, so it runs in a thread."""
    from graft.member.embedded.socket_server import serve

    return serve
