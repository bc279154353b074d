"""The converter process. It runs the jobs that arrive on standard input, until that is closed."""

from __future__ import annotations

import base64
import io
import os
import sys
from typing import Any, BinaryIO, cast

import msgspec

from graft.platform.limits import raise_oom_score
from graft.values.tables import protocol
from graft.values.tables.outputs import convert
from graft.values.tables.protocol import CHUNK_BYTES, HEADER, RANGE, ConversionError, Job


class _Parent:
    """The pipes to the parent. This process exits as soon as one is closed."""

    def __init__(self) -> None:
        self._output = os.fdopen(os.dup(1), "wb")
        os.dup2(2, 1)  # a library may print

    def send(self, kind: int, data: bytes | memoryview = b"") -> None:
        try:
            self._output.writelines((HEADER.pack(kind, len(data)), data))
            self._output.flush()
        except BrokenPipeError:
            os._exit(0)

    def receive(self) -> bytes:
        return self._read(HEADER.unpack(self._read(HEADER.size))[1])

    def _read(self, size: int) -> bytes:
        if len(data := sys.stdin.buffer.read(size)) < size:
            os._exit(0)
        return data

    def fetch(self, offset: int, size: int) -> bytes:
        chunks = []
        for start in range(offset, offset + size, CHUNK_BYTES):
            self.send(protocol.READ, RANGE.pack(start, min(CHUNK_BYTES, offset + size - start)))
            chunks.append(self.receive())
        return b"".join(chunks)


class _Output(io.RawIOBase):
    """The file that a job writes."""

    def __init__(self, parent: _Parent) -> None:
        self._parent = parent

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        chunk = memoryview(data)[:CHUNK_BYTES]
        self._parent.send(protocol.OUTPUT, chunk)
        return len(chunk)


def _run(parent: _Parent, job: Job) -> None:
    inline, file = base64.b64decode(job.body.get("data", "")), io.BufferedWriter(_Output(parent), CHUNK_BYTES)
    fetch = parent.fetch if "blob" in job.body else lambda offset, size: inline[offset : offset + size]
    try:
        convert(job, fetch, cast("BinaryIO", file))
    except ConversionError as error:
        parent.send(protocol.FAILED, msgspec.json.encode((error.message, error.hint)))
        os._exit(1)  # without flushing the incomplete output
    file.flush()
    parent.send(protocol.DONE)


def main() -> None:
    raise_oom_score()  # so that the kernel kills this process and not the member
    parent = _Parent()
    while True:
        _run(parent, msgspec.json.decode(parent.receive(), type=Job))


if __name__ == "__main__":
    main()
