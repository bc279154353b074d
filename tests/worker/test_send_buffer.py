"""The worker host's send buffer: ordered delivery with bounded memory."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import tempfile
import tracemalloc
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from graft.worker.hosts import loop
from graft.worker.hosts.loop import FULL_BYTES, SendBuffer
from graft.worker.spill_file import MIN_SPILL_BYTES

MIB = 1 << 20


@contextlib.contextmanager
def connected(directory: Path | None) -> Iterator[tuple[SendBuffer, socket.socket]]:
    """Yield a buffer and the member's end of its socket."""
    member, channel = socket.socketpair()
    with member, channel:
        channel.setblocking(False)
        member.setblocking(False)
        yield SendBuffer(channel, directory), member


def receive(member: socket.socket, most: int) -> bytes:
    try:
        return member.recv(most)
    except BlockingIOError:
        return b""


def drain(buffer: SendBuffer, member: socket.socket) -> Iterator[bytes]:
    buffer.push()
    while data := receive(member, MIB):
        yield data
        buffer.push()


SIZES = st.sampled_from([1, 100, MIN_SPILL_BYTES - 1, MIN_SPILL_BYTES, 300_000])


@given(st.lists(st.tuples(SIZES, st.booleans(), SIZES), max_size=30), st.sampled_from(["new", "no/such", None]))
def test_frames_arrive_whole_and_in_order(batches: list[tuple[int, bool, int]], location: str | None) -> None:
    """Cover a usable spill directory, an unusable one and none."""
    with (
        pytest.MonkeyPatch.context() as patch,
        tempfile.TemporaryDirectory() as base,
        connected(None if location is None else Path(base, location)) as (buffer, member),
    ):
        patch.setattr(loop, "FULL_BYTES", 2 * MIN_SPILL_BYTES)
        sent, received = bytearray(), bytearray()
        for number, (size, pushes, reads) in enumerate(batches):
            buffer.put(frame := bytes([number]) * size)
            sent += frame
            if pushes:
                buffer.push()
            received += receive(member, reads)
        assert received + b"".join(drain(buffer, member)) == sent
        assert not buffer
        assert not buffer.is_full


def test_large_frames_spill_to_disk(tmp_path: Path) -> None:
    """Regression test: a host used 1 GiB for its share of a thousand 1 MiB results."""
    tracemalloc.start()
    try:
        with connected(tmp_path) as (buffer, member):
            for _ in range(100):
                buffer.put(bytes(MIB))
            assert sum(map(len, drain(buffer, member))) == 100 * MIB
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 5 * FULL_BYTES


def test_unreadable_spill_file_closes_the_connection(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the member would wait forever for the dropped outcome."""

    def fail(*_: int) -> bytes:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "pread", fail)
    with connected(tmp_path) as (buffer, member):
        buffer.put(bytes(FULL_BYTES))
        buffer.put(bytes(MIB))
        assert sum(map(len, drain(buffer, member))) < FULL_BYTES
        assert member.recv(1) == b""
        assert not buffer
