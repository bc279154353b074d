"""Downloads of stored files and backups."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from hashlib import sha256 as new_sha256
from typing import Any, BinaryIO

import trio

from graft.client.calls import ClientCalls
from graft.errors import StoreCorrupt
from graft.transport.channel import Channel
from graft.transport.proto import graft_pb2 as pb
from graft.utilities.eager_waits import put


def read_file(calls: ClientCalls, sha256: str, offset: int = 0) -> AsyncGenerator[bytes]:
    """Yield a stored file, resuming at the current offset if the stream breaks."""

    async def pump(channel: Channel, send: trio.MemorySendChannel[bytes]) -> None:
        nonlocal offset
        request = pb.FileRequest(sha256=sha256, offset=offset)
        async with channel.stream("Workflows", "File", request) as chunks:
            async for chunk in chunks:
                await put(send, chunk.data)
                offset += len(chunk.data)

    return calls.stream(pump, lambda: offset)


async def back_up(calls: ClientCalls, file: BinaryIO, *, with_files: bool) -> int:
    """Write a backup, and return its size. There is no failover, because `file` may not be seekable."""
    checksum, size = new_sha256(), 0
    last: Any = None
    channel = await calls.link.retry(_connect, any_version=True)
    async with channel.stream("Cluster", "Backup", pb.BackupRequest(without_files=not with_files)) as chunks:
        async for chunk in chunks:
            last = chunk
            checksum.update(chunk.data)
            size += len(chunk.data)
            await trio.to_thread.run_sync(file.write, chunk.data)
    if last is None or last.size != size or last.checksum != checksum.hexdigest():
        raise StoreCorrupt("the backup arrived damaged or incomplete", hint="run the backup again")
    return size


async def _connect(channel: Channel, _: int) -> Channel:
    await channel.ensure_connected()
    return channel
