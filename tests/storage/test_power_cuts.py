"""The log on a simulated disk that sometimes fills up, with kills and power cuts at arbitrary system calls.

Acknowledged batches survive, and the last batch is atomic.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
from attrs import evolve, frozen
from msgspec.structs import replace

from graft.interfaces import LogBounds, LogEntry, WriteBatch
from graft.storage import segment_log
from graft.storage.batches import bounds_after, purge_end
from graft.storage.records import EMPTY
from graft.storage.segment_log import SegmentLog, Watermark
from tests.storage.simulated_disk import SimulatedFiles, Stopped
from tests.support.matrices import sizes

BATCHES = 60


@frozen
class Content:
    """The contents of a log. `applied` belongs to the state, which is synced separately."""

    bounds: LogBounds = EMPTY
    hard_state: bytes | None = None
    entries: tuple[LogEntry, ...] = ()

    def after(self, batch: WriteBatch) -> Content:
        retained = [
            log_entry
            for log_entry in self.entries
            if batch.truncate_from is None or log_entry.index < batch.truncate_from
        ]
        entries = [*retained, *batch.entries]
        purged_to = purge_end(self.bounds, batch, step=1 << 62)
        purged_term = next(
            (log_entry.term for log_entry in entries if log_entry.index == purged_to), self.bounds.purged_term
        )
        return Content(
            bounds_after(self.bounds, batch, purged_to, purged_term),
            self.hard_state if batch.hard_state is None else batch.hard_state,
            tuple(log_entry for log_entry in entries if log_entry.index > purged_to),
        )


class Member:
    """A writer that crashes and restarts.

    `expected` is the acknowledged content. Each item of `doubtful` adds one rejected or interrupted batch.
    """

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.disk = SimulatedFiles(self.rng)
        self.expected = Content()
        self.doubtful: list[Content] = []
        self.proof = Watermark()
        self.cuts = 0
        self.log = self.open()

    def open(self) -> SegmentLog:
        return SegmentLog(self.disk, Path("simulated"), self.proof)

    def next_batch(self) -> WriteBatch:
        bounds, rng = self.expected.bounds, self.rng
        has_space = self.disk.room is None  # entries that a rejected batch would truncate must not be applied
        truncate = rng.randint(bounds.applied + 1, bounds.last + 1) if has_space and rng.random() < 0.2 else None
        start = bounds.last + 1 if truncate is None else truncate
        term = rng.randrange(1, 100)
        entries = [
            LogEntry(start + i, term, rng.randbytes(rng.choice((0, 10, 600, 3000))))
            for i in range(rng.choice((0, 1, 1, 3)))
        ]
        hard_state = rng.randbytes(8) if rng.random() < 0.3 or not entries else None
        purge_to = bounds.applied if rng.random() < 0.2 else None
        retained = [log_entry for log_entry in self.expected.entries if log_entry.index < start]
        repaired = rng.sample(retained, 1) if retained and rng.random() < 0.1 else []
        return WriteBatch(entries, truncate, hard_state, purge_to=purge_to, repaired=repaired)

    def write(self) -> None:
        batch = self.next_batch()
        after = self.expected.after(batch)
        self.doubtful.append(after)
        with suppress(OSError):  # the disk is full
            self.log.write(batch, after.bounds, 0, lambda: None)
            self.expected = after
            self.doubtful.clear()

    def apply(self) -> None:
        """Simulate a state sync, which records the log watermark."""
        bounds = self.expected.bounds
        applied = self.rng.randint(bounds.applied, bounds.last)
        self.proof = Watermark(self.log.number, applied)
        self.expected, *self.doubtful = (
            evolve(content, bounds=replace(content.bounds, applied=applied))
            for content in (self.expected, *self.doubtful)
        )

    def live(self) -> None:
        rng = self.rng
        for _ in range(BATCHES):
            if rng.random() < 0.2:
                self.disk.room = rng.choice((None, None, 0, 1000, 5000))
            if rng.random() < 0.15:
                self.disk.calls_left = rng.randrange(6)
            try:
                (self.apply if rng.random() < 0.2 else self.write)()
            except Stopped:
                self.start_again()

    def start_again(self) -> None:
        """Restart, possibly crashing again during recovery."""
        while True:
            self.disk.calls_left = self.rng.choice((0, 1, 2, 3, None, None))
            if self.rng.random() < 0.6:
                self.disk.cut_power()
                self.cuts += 1
            try:
                self.log = self.open()
            except Stopped:
                continue
            break
        self.disk.calls_left = None
        self.check()

    def check(self) -> None:
        log, applied = self.log, self.proof.applied
        assert log.damaged(log.first, log.last) == []
        bounds = LogBounds(log.first, log.last, applied, log.purged_term)
        content = Content(bounds, log.hard_state, tuple(log.entries(log.first, log.last, 1 << 30)))
        assert content in (self.expected, *self.doubtful)
        self.expected = content  # recovered content must now stay durable
        self.doubtful.clear()


@sizes("seeds", 100, 300)
def test_acknowledged_writes_survive_kills_and_power_cuts(monkeypatch: pytest.MonkeyPatch, seeds: int) -> None:
    monkeypatch.setattr(segment_log, "SEGMENT_BYTES", 8000)
    monkeypatch.setattr(segment_log, "MIN_ROTATE_BYTES", 3000)
    monkeypatch.setattr(segment_log, "MIN_PREALLOCATION", 1000)
    monkeypatch.setattr(segment_log, "MAX_PREALLOCATION", 2000)
    cuts = 0
    for seed in range(seeds):
        member = Member(seed)
        try:
            member.live()
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        cuts += member.cuts
    assert cuts > seeds * 2 // 3
