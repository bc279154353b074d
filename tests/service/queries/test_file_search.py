"""The scan for stored files covers every row without starving lease renewal."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
import trio
from trio.testing import MockClock

from graft.engine.records import run_key
from graft.interfaces import WriteBatch
from graft.plan.artifacts import stored_file, stored_hashes
from graft.raft.driver.overlay import Overlay
from graft.service.maintenance import blob_collector
from graft.service.maintenance.blob_collector import CHUNK_BYTES, THROTTLE_FACTOR, missing_files
from graft.storage.blobs.memory import MemoryBlobs
from graft.storage.memory import MemoryStore

SIZES = [0] * 70 + [CHUNK_BYTES // 4] * 20 + [0] * 70


@pytest.mark.parametrize("is_alone", [False, True])
async def test_scan_is_throttled_only_in_a_cluster(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, is_alone: bool
) -> None:
    """Regression test: scanning gigabytes of results cost the member its lease, so finished steps ran again."""
    store, hashes = MemoryStore(), [f"{number:064x}" for number in range(len(SIZES))]
    values = (
        msgspec.json.encode([stored_file("f", 1, sha256), "x" * size])
        for sha256, size in zip(hashes, SIZES, strict=True)
    )
    store.commit(WriteBatch(changes=[("values", run_key(run), value) for run, value in enumerate(values, 1)]))
    host: Any = SimpleNamespace(
        environment=SimpleNamespace(store=store, blobs=MemoryBlobs()),
        driver=SimpleNamespace(overlay=Overlay(), is_alone=is_alone),
        engine=SimpleNamespace(state=SimpleNamespace(removed=())),
    )

    def search_slowly(value: bytes) -> list[str]:
        trio.from_thread.run_sync(autojump_clock.jump, len(value) / CHUNK_BYTES)
        return stored_hashes(value)

    monkeypatch.setattr(blob_collector, "stored_hashes", search_slowly)
    assert await missing_files(host) == hashes
    searched = sum(SIZES) / CHUNK_BYTES
    assert trio.current_time() == pytest.approx(searched * (1 if is_alone else 1 + THROTTLE_FACTOR), rel=0.05)
