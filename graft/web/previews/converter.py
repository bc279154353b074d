"""The parent's side of the converter process (`graft.values.tables`), and the limits on such processes."""

from __future__ import annotations

import os
import subprocess
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Final

import msgspec
import trio

from graft.api.protocol import RunReader
from graft.errors import StoreCorrupt
from graft.plan.tags import Body
from graft.platform.launcher import python_command
from graft.values.tables import protocol
from graft.values.tables.protocol import CHUNK_BYTES, HEADER, RANGE, Job, Output, TablePreview
from graft.web.problems import HttpError

MAX_PREVIEWS: Final = 2  # at a time; others wait
MAX_DOWNLOADS: Final = 4  # at a time; others are rejected, because they could wait indefinitely
PREVIEW_SECONDS: Final = 20
ARGUMENTS: Final = ("-W", "ignore", "-m", "graft.values.tables")
_INHERITED: Final = ("PYTHON", "LD_", "DYLD_", "HOME", "TZDIR")  # prefixes; other variables may hold secrets
_ONE_THREAD: Final = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "POLARS_MAX_THREADS"), "1")


def not_convertible(message: str, hint: str | None = None) -> HttpError:
    return HttpError(422, "not_convertible", message, hint=hint)


class Blob:
    """Random access to a stored file. The latest chunk is cached, since ranges tend to be adjacent."""

    def __init__(self, reader: RunReader, sha256: str) -> None:
        self._reader, self._sha256 = reader, sha256
        self._offset, self._data = 0, b""

    async def read(self, offset: int, size: int) -> bytes:
        """Return exactly `size` bytes. Raises StorageError."""
        if not 0 <= offset - self._offset <= len(self._data):
            self._offset, self._data = offset, b""
        if offset + size > self._offset + len(self._data):
            self._offset, self._data = offset, self._data[offset - self._offset :]
            async with aclosing(self._reader.file(self._sha256, offset + len(self._data))) as chunks:
                while len(self._data) < size:
                    if not (chunk := await anext(chunks, b"")):
                        raise StoreCorrupt(f"the stored file {self._sha256} is truncated", hint="see `graft doctor`")
                    self._data += chunk
        return self._data[offset - self._offset : offset - self._offset + size]


class Converter:
    """A converter process, which reads payloads through `reader`."""

    def __init__(self, process: trio.Process, reader: RunReader) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._stdin, self._stdout, self._reader = process.stdin, process.stdout, reader

    async def convert(self, body: Body, output: Output) -> AsyncGenerator[bytes]:
        """Yield the output for a table. Raises HttpError or StorageError."""
        blob = Blob(self._reader, body["blob"]["sha256"] if "blob" in body else "")
        fields: Body = {name: body[name] for name in ("codec", "length", "data", "blob") if name in body}
        await self._send(protocol.JOB, msgspec.json.encode(Job(fields, output)))
        while True:
            kind, size = HEADER.unpack(await self._receive(HEADER.size))
            data = await self._receive(min(size, CHUNK_BYTES))
            if kind == protocol.READ:
                offset, size = RANGE.unpack(data)
                await self._send(protocol.CONTENT, await blob.read(offset, min(size, CHUNK_BYTES)))
            elif kind == protocol.OUTPUT:
                yield data
            elif kind == protocol.DONE:
                return
            else:
                raise not_convertible(*msgspec.json.decode(data))

    async def _send(self, kind: int, data: bytes) -> None:
        with suppress(trio.BrokenResourceError):  # the next read reports it
            await self._stdin.send_all(HEADER.pack(kind, len(data)) + data)

    async def _receive(self, size: int) -> bytes:
        data = bytearray()
        while len(data) < size:
            if not (chunk := await self._stdout.receive_some(size - len(data))):
                raise not_convertible("the process that converts tables has exited", "see the server's log")
            data += chunk
        return bytes(data)


@asynccontextmanager
async def _open_converter(reader: RunReader) -> AsyncIterator[Converter]:
    variables = {name: value for name, value in os.environ.items() if name.startswith(_INHERITED)} | _ONE_THREAD
    process = await trio.lowlevel.open_process(
        python_command(*ARGUMENTS), stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=variables, process_group=0
    )
    try:
        yield Converter(process, reader)
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            for pipe in filter(None, (process.stdin, process.stdout)):
                await pipe.aclose()
            await process.wait()


class Converters:
    """The application's source of converter processes."""

    def __init__(self) -> None:
        self._previews, self._downloads = trio.Semaphore(MAX_PREVIEWS), 0

    async def preview(self, reader: RunReader, body: Body) -> TablePreview:
        """Return the preview of a table. Raises HttpError or StorageError."""
        if "blob" in body:  # a member that lacks the file copies it, which the deadline must not interrupt
            await Blob(reader, body["blob"]["sha256"]).read(0, 1)
        with trio.move_on_after(PREVIEW_SECONDS):
            async with (
                self._previews,
                _open_converter(reader) as converter,
                aclosing(converter.convert(body, "preview")) as chunks,
            ):
                return msgspec.json.decode(b"".join([chunk async for chunk in chunks]), type=TablePreview)
        raise HttpError(429, "overloaded", f"the preview took more than {PREVIEW_SECONDS} seconds", hint="try again")

    @asynccontextmanager
    async def open_download(self, reader: RunReader) -> AsyncIterator[Converter]:
        """Start a process for a download. Raises HttpError if there are too many."""
        if self._downloads >= MAX_DOWNLOADS:
            message = f"this server is already converting {MAX_DOWNLOADS} downloads"
            raise HttpError(429, "overloaded", message, hint="try again when one has finished")
        self._downloads += 1
        try:
            async with _open_converter(reader) as converter:
                yield converter
        finally:
            self._downloads -= 1
