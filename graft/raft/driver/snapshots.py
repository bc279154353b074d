"""Snapshot export, chunk I/O and staging.

Each effect becomes a *job*: a generator that yields blocking calls and write batches. Jobs run sequentially, except
that one export, which can be slow, runs concurrently. The core limits the queue to a few chunks per follower.

A snapshot's rows are staged in the store, interleaved with log writes, before its last chunk is confirmed to the core.
The switch is then one small transaction. After a crash the switch may be requested first, and waits for staging.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from contextlib import closing
from functools import partial
from typing import Any, Final

from graft.errors import StorageError
from graft.interfaces import Entropy, Snapshots, Store, WriteBatch
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft.driver.actions import BlockingCall
from graft.raft.driver.lanes import StateLane
from graft.raft.records import SnapshotMeta

Steps = Generator[WriteBatch | Callable[[], Any], Any, ev.Event | None]
"""A job, which receives the result of each call and returns an event for the core."""

SnapshotEffect = fx.TakeSnapshot | fx.DropSnapshot | fx.ReadChunk | fx.WriteChunk


class SnapshotJobs:
    """The snapshot job queue. `post` queues an event for the core, and `call` schedules a blocking call.

    `poll` is called periodically during an export, and may raise to abort it.
    """

    def __init__(
        self,
        store: Store,
        snapshots: Snapshots | None,
        entropy: Entropy,
        lane: StateLane,
        post: Callable[[ev.Event], None],
        call: Callable[[BlockingCall], None],
        poll: Callable[[], None],
    ) -> None:
        self._store, self._snapshots, self._entropy, self._lane = store, snapshots, entropy, lane
        self._post, self._call, self._poll = post, call, poll
        self._waiting: deque[tuple[Steps, bool]] = deque()
        self._current: Steps | None = None
        self._fail_if_full = False

    def start(self) -> None:
        """Remove staged rows left by a previous process."""
        if self._store.spare_rows():
            self._add(self._sweep())

    def stop(self) -> None:
        """Close the current job, which must have no blocking call in progress."""
        if self._current is not None:
            self._current.close()

    def _add(self, job: Steps, *, fail_if_full: bool = False) -> None:
        """Queue a job. With `fail_if_full`, a full disk is reported to the core instead of waited out."""
        self._waiting.append((job, fail_if_full))
        if self._current is None:
            self._next()

    def _next(self) -> None:
        self._current, self._fail_if_full = self._waiting.popleft() if self._waiting else (None, False)
        if self._current is not None:
            self._resume(self._current, self._current.send, None)

    def _resume(self, job: Steps, resume: Callable[[Any], Any], value: Any) -> None:
        """Advance `job` to its next step, propagating errors that it does not handle."""
        try:
            step = resume(value)
        except StopIteration as end:
            if end.value is not None:
                self._post(end.value)
            if job is self._current:
                self._next()
        else:
            done, failed = partial(self._resume, job, job.send), partial(self._resume, job, job.throw)
            if isinstance(step, WriteBatch):
                self._lane.add(step, partial(done, None), failed if self._fail_if_full else None)
            else:
                self._call(BlockingCall(step, done, failed))

    def submit(self, effect: SnapshotEffect) -> None:
        job = _JOBS[type(effect)](self, effect)
        if isinstance(effect, fx.TakeSnapshot):
            self._resume(job, job.send, None)
        else:
            self._add(job, fail_if_full=True)

    def _take(self, effect: fx.TakeSnapshot) -> Steps:
        if self._snapshots is None:
            return ev.SnapshotFailed("", "this member has no snapshot storage")
        # Ids are globally unique and sort by age.
        id = f"{self._store.bounds().applied:020d}-{self._entropy.u64():016x}"
        try:
            index, size, checksum = yield partial(self._export, self._snapshots, id)
        except StorageError as error:
            return ev.SnapshotFailed("", error.message)
        return ev.SnapshotTaken(id, index, size, checksum)

    def _export(self, snapshots: Snapshots, id: str) -> tuple[int, int, str]:
        with self._store.dump() as dump:
            return dump.applied, *snapshots.export(id, dump, self._poll)

    def _drop(self, effect: fx.DropSnapshot) -> Steps:
        if self._snapshots is not None:
            yield partial(self._snapshots.drop, effect.id)
        return None

    def _read(self, effect: fx.ReadChunk) -> Steps:
        data = None
        if self._snapshots is not None:
            try:
                data = yield partial(self._snapshots.read, effect.id, effect.offset, effect.max_bytes)
            except StorageError:
                data = None  # the core abandons this snapshot
        return ev.ChunkRead(effect.id, effect.target, effect.offset, data)

    def _write(self, effect: fx.WriteChunk) -> Steps:
        meta = effect.meta
        if self._snapshots is None:
            return ev.SnapshotFailed(meta.id, "this member has no snapshot storage")
        try:
            offset = yield partial(self._snapshots.write, meta, effect.offset, effect.data)
            if offset == meta.size:
                yield from self._stage(self._snapshots, meta)
        except StorageError as error:
            return ev.SnapshotFailed(meta.id, error.message)
        return ev.ChunkWritten(meta.id, offset)

    def stage(self, meta: SnapshotMeta) -> None:
        """Stage the received snapshot's rows for a switch, unless they are already staged."""
        if self._lane.staged_id != meta.id:
            assert self._snapshots is not None, "cannot install a snapshot without snapshot storage"
            self._add(self._stage(self._snapshots, meta))

    def _stage(self, snapshots: Snapshots, meta: SnapshotMeta) -> Steps:
        """Clear the spare tables, then copy the snapshot into them block by block."""
        if self._lane.staged_id == meta.id:
            return None
        self._lane.staged_id = ""
        yield from self._sweep()
        with closing(snapshots.rows(meta.id)) as rows:
            while (block := (yield partial(next, rows, None))) is not None:
                yield WriteBatch(staging=block)
        self._lane.staged_id = meta.id
        return None

    def finish_switch(self) -> None:
        """Remove the installed snapshot's file and the previous state's rows."""
        self._add(self._discard())
        self._add(self._sweep())

    def _discard(self) -> Steps:
        if self._snapshots is not None:
            yield self._snapshots.discard
        return None

    def _sweep(self) -> Steps:
        while self._store.spare_rows():
            yield WriteBatch(sweep=True)
        return None


_JOBS: Final[dict[type, Callable[[SnapshotJobs, Any], Steps]]] = {
    fx.TakeSnapshot: SnapshotJobs._take,
    fx.DropSnapshot: SnapshotJobs._drop,
    fx.ReadChunk: SnapshotJobs._read,
    fx.WriteChunk: SnapshotJobs._write,
}
