"""Model-based tests of the disk and memory stores, with restarts and crashes."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterable
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from graft.interfaces import Change, LogEntry, Store, Switch, WriteBatch
from graft.storage.check import verify
from graft.storage.memory import MemoryStore
from graft.storage.store import open_store
from tests.support.matrices import run_short_sample

TABLES = ("runs", "steps", "events")
KEYS = st.binary(min_size=1, max_size=3) | st.integers(0, 40).map(lambda n: n.to_bytes(8, "big"))
VALUES = st.none() | st.binary(max_size=30) | st.integers(1000, 9000).map(lambda n: bytes([n % 256]) * n)
CHANGES = st.lists(st.tuples(st.sampled_from(TABLES), KEYS, VALUES), max_size=12)


HARD = st.none() | st.none() | st.none() | st.binary(max_size=5)
SEEDS = st.integers(0, 2**32)  # drawn up front: any draw can end the example, and the files must stay consistent
SECTOR, METAS = 512, 2 * 4096


def put(rows: dict[str, dict[bytes, bytes]], changes: Iterable[Change]) -> None:
    for table, key, value in changes:
        rows[table].pop(key, None)
        if value is not None:
            rows[table][key] = value


def torn(before: bytes, after: bytes, rng: Random) -> bytes:
    """Return an LMDB file with only some sectors of `after` written, and none of its meta pages."""
    image = bytearray(before) + bytes(max(0, len(after) - len(before)))
    for at in range(METAS, len(after), SECTOR):
        if rng.random() < 0.5:
            image[at : at + SECTOR] = after[at : at + SECTOR]
    return bytes(image)


def torn_segment(before: bytes, after: bytes, rng: Random) -> bytes:
    """Return a log segment whose newest frame is only partly written."""
    old = before + bytes(max(0, len(after) - len(before)))
    changed = [at for at in range(0, len(after), SECTOR) if old[at : at + SECTOR] != after[at : at + SECTOR]]
    image = bytearray(old)
    for at in rng.sample(changed, rng.randrange(len(changed))) if changed else ():
        image[at : at + SECTOR] = after[at : at + SECTOR]
    return bytes(image)


def log_part(batch: WriteBatch) -> WriteBatch:
    return WriteBatch(
        batch.entries, batch.truncate_from, batch.hard_state, purge_to=batch.purge_to, repaired=batch.repaired
    )


class AgainstModel(RuleBasedStateMachine):
    """Both stores and a dict-based model, to which `learn` applies each write batch."""

    def __init__(self) -> None:
        super().__init__()
        self.short_segments = patch.multiple("graft.storage.segment_log", SEGMENT_BYTES=2000, MIN_ROTATE_BYTES=1000)
        self.short_segments.start()
        self.directory = Path(tempfile.mkdtemp(prefix="graft-test-"))
        self.disk = self.open()
        self.memory = MemoryStore()
        self.log: dict[int, LogEntry] = {}
        self.rows: dict[str, dict[bytes, bytes]] = {table: {} for table in TABLES}
        self.first, self.last, self.applied, self.purged_term = 1, 0, 0, 0
        self.hard: bytes | None = None
        self.spare: dict[str, dict[bytes, bytes]] = {table: {} for table in TABLES}

    def open(self):  # type: ignore[no-untyped-def]
        return open_store(self.directory / ".graft", quota_bytes=1 << 28, map_bytes=1 << 29)

    def teardown(self) -> None:
        self.disk.close()
        damages = verify(self.directory / ".graft").damages
        assert damages == ()
        shutil.rmtree(self.directory)
        self.short_segments.stop()

    def commit(self, batch: WriteBatch) -> None:
        self.disk.commit(batch)
        self.memory.commit(batch)
        self.learn(batch)

    def learn(self, batch: WriteBatch) -> None:
        self.last = self.last if batch.truncate_from is None else batch.truncate_from - 1
        self.log = {i: e for i, e in self.log.items() if i <= self.last}
        self.log |= {entry.index: entry for entry in (*batch.entries, *batch.repaired)}
        self.last += len(batch.entries)
        self.hard = self.hard if batch.hard_state is None else batch.hard_state
        put(self.rows, batch.changes)
        put(self.spare, batch.staging)
        if batch.sweep:  # fewer than SWEEP_STEP rows
            self.spare = {table: {} for table in TABLES}
        for index in range(self.first, min(batch.purge_to or 0, self.applied) + 1):
            self.purged_term = self.log.pop(index).term
            self.first = index + 1
        self.applied = self.applied if batch.applied is None else batch.applied
        if batch.switch is not None:
            index, keep = batch.switch.index, batch.switch.keep_log
            self.rows, self.spare = self.spare, self.rows
            self.log = {i: entry for i, entry in self.log.items() if keep and i > index}
            self.first, self.last, self.applied = index + 1, self.last if keep else index, index
            self.purged_term = batch.switch.term

    # Write batch generators

    def draw_write_batch(self, data: st.DataObject) -> WriteBatch:
        lowest = max(self.first, self.applied + 1)
        truncate = data.draw(st.none() | st.integers(lowest, self.last + 1), label="truncate_from")
        last = self.last if truncate is None else truncate - 1
        datas = data.draw(st.lists(st.binary(max_size=20) | st.just(b"big" * 2000), max_size=5))
        entries = [LogEntry(last + 1 + i, data.draw(st.integers(1, 9)), payload) for i, payload in enumerate(datas)]
        applied = data.draw(st.none() | st.integers(self.applied, last + len(entries)), label="applied")
        purge = data.draw(st.none() | st.integers(0, last + 3), label="purge_to")
        return WriteBatch(entries, truncate, data.draw(HARD), data.draw(CHANGES), applied, purge)

    def a_switch(self, data: st.DataObject) -> WriteBatch:
        index = self.applied + data.draw(st.integers(0, 5), label="ahead")
        keep = data.draw(st.booleans(), label="keep_log") and self.first - 1 <= index <= self.last
        return WriteBatch(hard_state=data.draw(HARD), switch=Switch(index, data.draw(st.integers(1, 9)), keep))

    def a_repair(self, data: st.DataObject) -> WriteBatch:
        if not self.log:
            return WriteBatch()
        old = self.log[data.draw(st.sampled_from(sorted(self.log)))]
        return WriteBatch(repaired=[LogEntry(old.index, old.term, data.draw(st.binary(max_size=20)))])

    def draw_batch(self, data: st.DataObject) -> WriteBatch:
        match data.draw(st.sampled_from(("turn", "turn", "stage", "sweep", "switch", "repair")), label="what"):
            case "stage":
                return WriteBatch(staging=data.draw(CHANGES))
            case "sweep":
                return WriteBatch(sweep=True)
            case "switch":
                return self.a_switch(data)
            case "repair":
                return self.a_repair(data)
            case _:
                return self.draw_write_batch(data)

    @initialize(first=st.integers(0, 5))
    def some_log(self, first: int) -> None:
        self.commit(WriteBatch(entries=[LogEntry(i, 1, b"first") for i in range(1, first + 1)]))

    @rule(data=st.data())
    def commit_batch(self, data: st.DataObject) -> None:
        self.commit(self.draw_batch(data))

    @rule(data=st.data(), crash_point=st.sampled_from(("log", "state", "after")), rng=SEEDS.map(Random))
    def crash_in_a_commit(self, data: st.DataObject, crash_point: str, rng: Random) -> None:
        """Simulate a power failure that persists any subset of the batch's sectors.

        Before the log sync, nothing survives. Before the LMDB sync, only the log part does. Once LMDB writes its
        single-sector meta page, the whole batch does.
        """
        batch = self.draw_batch(data)
        store = self.directory / ".graft" / "store"
        before = {file.name: file.read_bytes() for file in store.iterdir()}
        transaction = self.disk._environment.info()["last_txnid"]
        self.disk.commit(batch)
        # The first snapshot creates tables in a separate transaction, which adds crash points.
        is_switch = batch.switch is not None  # writes the state first; startup then aligns the log
        if is_switch or self.disk._environment.info()["last_txnid"] - transaction > 1:
            crash_point = "after"
        self.disk.close()
        if crash_point != "after":
            state = store / "data.mdb"
            state.write_bytes(torn(before["data.mdb"], state.read_bytes(), rng))
        if crash_point == "log" or (is_switch and rng.random() < 0.5):
            self.undo_the_log(store, before, rng)
        self.disk = self.open()
        there = {"log": WriteBatch(), "state": log_part(batch), "after": batch}[crash_point]
        self.memory.commit(there)
        self.learn(there)
        self.memory = self.memory.crash()

    def undo_the_log(self, store: Path, before: dict[str, bytes], rng: Random) -> None:
        for name in {file.name for file in store.glob("*.log")} | {name for name in before if name.endswith(".log")}:
            file = store / name
            after = file.read_bytes() if file.exists() else b""
            file.write_bytes(torn_segment(before.get(name, b""), after, rng) if after else before[name])

    @rule()
    def restart(self) -> None:
        self.disk.close()
        self.disk = self.open()
        self.memory = self.memory.crash()

    @precondition(lambda self: self.log)
    @rule(data=st.data())
    def read_some_entries(self, data: st.DataObject) -> None:
        first = data.draw(st.integers(0, self.last + 1))
        last = data.draw(st.integers(first, self.last + 2))
        expected = [self.log[i] for i in range(first, last + 1) if i in self.log]
        for store in self.stores():
            assert store.entries(first, last, 1 << 30) == expected

    @rule(table=st.sampled_from(TABLES), key=KEYS)
    def read_a_key(self, table: str, key: bytes) -> None:
        for store in self.stores():
            assert store.get(table, key) == self.rows[table].get(key)

    def stores(self) -> tuple[Store, Store]:
        return self.disk, self.memory

    @invariant()
    def everything_is_equal(self) -> None:
        for store in self.stores():
            bounds = store.bounds()
            assert (bounds.first, bounds.last, bounds.applied, bounds.purged_term) == (
                self.first,
                self.last,
                self.applied,
                self.purged_term,
            )
            assert store.hard_state() == self.hard
            assert store.spare_rows() == sum(map(len, self.spare.values()))
            with store.dump() as dump:
                assert dump.applied == self.applied
                assert {(table, key): value for table, key, value in dump.rows} == {
                    (table, key): value for table, rows in self.rows.items() for key, value in rows.items()
                }
            for table in TABLES:
                assert store.scan(table) == sorted(self.rows[table].items())


AgainstModel.TestCase.settings = settings(max_examples=25, stateful_step_count=25, deadline=None)
TestAgainstModel = pytest.mark.release(AgainstModel.TestCase)


def test_short_sample() -> None:
    run_short_sample(AgainstModel)
