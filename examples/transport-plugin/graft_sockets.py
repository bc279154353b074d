"""A transport over Unix sockets in a shared directory, for containers that share a volume but no network."""

import errno
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from urllib.parse import quote

import trio

from graft.config import Settings
from graft.errors import UsageError


class SocketDirectory:
    def __init__(self, directory: Path) -> None:
        self._directory = directory

    async def connect(self, address: str) -> trio.SocketStream:
        return await trio.open_unix_socket(self._path(address))

    async def listen(self, address: str) -> trio.SocketListener:
        path = self._path(address)
        try:
            await (await self.connect(address)).aclose()
        except FileNotFoundError, ConnectionRefusedError:
            path.unlink(missing_ok=True)  # left by an earlier listener
        else:
            raise OSError(errno.EADDRINUSE, f"{path} is in use")
        listener = socket.create_server(str(path), family=socket.AF_UNIX)
        return trio.SocketListener(trio.socket.from_stdlib_socket(listener))

    def _path(self, address: str) -> Path:
        return self._directory / f"{quote(address, safe=':')}.sock"


@asynccontextmanager
async def open_transport(settings: Settings) -> AsyncIterator[SocketDirectory]:
    directory = settings.transport.options.get("directory")
    if not isinstance(directory, str) or not await trio.Path(directory).is_dir():
        raise UsageError("`transport.options.directory` must be an existing directory")
    yield SocketDirectory(Path(directory))
