"""No acknowledged write is lost when a committing process receives SIGKILL at a random time.

GRAFT_CRASHES sets the number of kills; `nox -s crashes` uses 200.
"""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from graft.raft.driver.bootstrap import Founding
from graft.raft.driver.driver import RaftDriver
from graft.storage.check import verify
from graft.storage.store import open_store
from tests.raft.driver import child
from tests.raft.driver.members import Clock, KeyValues, SplitMix64
from tests.support.waiting import pause_sync

CRASHES = int(os.environ.get("GRAFT_CRASHES", "5"))


@pytest.mark.slow
def test_nothing_acknowledged_is_lost(tmp_path: Path) -> None:
    path = tmp_path / ".graft"
    rng = random.Random(3)
    acknowledged = 0
    for _ in range(CRASHES):
        process = child.start(path)
        assert process.stdout is not None
        acknowledged = max(acknowledged, int(process.stdout.readline()))
        pause_sync(rng.uniform(0, 0.15))
        process.kill()
        rest, _ = process.communicate()
        # The output may end mid-number, so only complete lines count.
        acknowledged = max([acknowledged, *map(int, rest.rpartition("\n")[0].split())])
        check(path, acknowledged)
    assert acknowledged >= CRASHES


def check(path: Path, acknowledged: int) -> None:
    """Check the log and the state after startup replay."""
    assert verify(path).damages == ()
    store = open_store(path, quota_bytes=1 << 28, map_bytes=1 << 29)
    bounds = store.bounds()
    entries = store.entries(bounds.first, bounds.last, 1 << 40)
    assert [entry.index for entry in entries] == list(range(bounds.first, bounds.last + 1))
    machine = KeyValues(store)
    RaftDriver(store, machine, Founding("local"), Clock(), SplitMix64(1)).replay()
    assert len(machine.values) >= acknowledged
    assert sorted(machine.values) == [child.key(n) for n in range(1, len(machine.values) + 1)]
    assert all(value.startswith(b"%d:" % int.from_bytes(key, "big")) for key, value in machine.values.items())
    store.close()
