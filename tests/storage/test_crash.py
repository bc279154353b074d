"""SIGKILL at random times during commits never loses an acknowledged write or tears the log.

GRAFT_CRASHES sets the number of kills; `nox -s crashes` uses 200.
"""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from graft.storage.check import verify
from graft.storage.store import open_store
from tests.storage import children
from tests.support.waiting import pause_sync

CRASHES = int(os.environ.get("GRAFT_CRASHES", "8"))


@pytest.mark.parametrize("purge", ["keep", "purge"])
def test_nothing_acknowledged_is_lost(tmp_path: Path, purge: str) -> None:
    path = tmp_path / ".graft"
    rng = random.Random(purge)
    acknowledged = 0
    for _ in range(CRASHES):
        child = children.start("commit_for_ever", path, purge)
        assert child.stdout is not None
        acknowledged = max(acknowledged, int(child.stdout.readline()))
        pause_sync(rng.uniform(0, 0.1))
        child.kill()
        rest, _ = child.communicate()
        # The output may end mid-number, so only complete lines count.
        acknowledged = max([acknowledged, *map(int, rest.rpartition("\n")[0].split())])
        check(path, acknowledged, purge)
    assert acknowledged >= CRASHES


def check(path: Path, acknowledged: int, purge: str) -> None:
    """Check that all acknowledged batches are intact, and that the state lags the log by at most one batch."""
    assert verify(path).damages == ()
    store = open_store(path, inline_check_bytes=1 << 30)
    bounds = store.bounds()
    batches, left = divmod(bounds.last, 3)
    assert left == 0
    assert batches >= acknowledged
    assert store.hard_state() == b"%d" % batches
    state = int(store.get("runs", b"counter") or b"0")
    assert max(acknowledged, batches - 1) <= state <= batches
    assert bounds.applied == max(0, 3 * (state - 2))
    entries = store.entries(1, bounds.last, 1 << 40)
    assert [entry.index for entry in entries] == list(range(bounds.first, bounds.last + 1))
    assert all(entry.data.startswith(b"%d:" % entry.index) and entry.term == -(-entry.index // 3) for entry in entries)
    assert bounds.first == 1 or purge == "purge"
    values = store.scan("values")
    assert [int.from_bytes(key, "big") for key, _value in values] == list(range(1, state + 1))
    store.close()
