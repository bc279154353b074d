"""The scrubber finds every corrupt entry, reading in small chunks."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from graft.interfaces import LogEntry, WriteBatch
from graft.raft.driver.driver import SCRUB_BYTES, Scrubber
from graft.storage.memory import MemoryStore

COUNT = 1100


@pytest.mark.parametrize("size", [100, SCRUB_BYTES // 100])
async def test_log_is_scrubbed_in_size_limited_chunks(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    """Regression: chunks were 512 entries, so members with 1 MiB results scrubbed continuously."""
    store, data = MemoryStore(), bytes(size)
    store.commit(WriteBatch(entries=[LogEntry(index, 1, data) for index in range(1, COUNT + 1)]))
    store.rot(COUNT)
    chunks, entries = list[list[int]](), store.entries

    def read(first: int, last: int, max_bytes: int) -> list[LogEntry]:
        loaded = entries(first, last, max_bytes)
        chunks.append([entry.index for entry in loaded])
        return loaded

    monkeypatch.setattr(store, "entries", read)
    reported: list[int] = []
    with trio.CancelScope() as scope:

        def report(index: int) -> None:
            reported.append(index)
            scope.cancel()

        await Scrubber(store, report, lambda: False).run()
    assert reported == [COUNT]
    assert max(map(len, chunks)) * size <= SCRUB_BYTES
    indexes = [index for chunk in chunks for index in chunk]
    assert indexes == [*range(1, len(indexes) + 1)]
