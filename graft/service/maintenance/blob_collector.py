"""Mark-and-sweep garbage collection of stored files.

The roots are results, params, artifact lists, and the bundles of runs, schedules and deployments, so there are no
reference counts to get wrong. Each member collects independently, periodically and after runs are removed.

A file is stored before the log entry that references it, so files touched since the start of the cluster's oldest
running attempt are spared. After a clock jump, collection stops until the attempts that were running have finished.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import chain, filterfalse
from typing import Final

import msgspec
import trio

from graft.api.bundles import referenced_bundles
from graft.engine import Happened
from graft.engine.driver.host import Host
from graft.engine.driver.observer import MemberObserver
from graft.engine.records import UNRELEASED_FILES
from graft.engine.steps import key_of
from graft.errors import Rejected, StorageError
from graft.ids import StepKey
from graft.interfaces import BlobStore, Reader
from graft.plan.artifacts import named_hashes, stored_file, stored_hashes
from graft.plan.spilled import value_blobs
from graft.service.maintenance.retention import IDLE_FACTOR

INTERVAL_SECONDS: Final = 3600.0
RELEASE_POLL_SECONDS: Final = 5.0  # so that one collection covers the files that many runs have released
MTIME_LAG_SECONDS: Final = 0.05  # how far file timestamps can lag the clock
SKEW_SECONDS: Final = 3600.0  # tolerated clock skew between members, or backward adjustment
VALUE_TABLES: Final = ("values", "scopes")  # a scope holds its flow's shared state
ROOT_TABLES: Final = (*VALUE_TABLES, "runs", "meta")  # tables with file references; "meta" holds the schedules
ROWS: Final = 64  # per scan
LARGE_ROWS: Final = 4  # per scan, after a large row
CHUNK_BYTES: Final = 4 << 20  # scanned between pauses
ROW_BYTES: Final = 2 << 10  # per-row overhead, so that small rows also fill a chunk
THROTTLE_FACTOR: Final = 4  # ratio of sleep time to scan time


async def always_fresh() -> None:
    """Do nothing, since a single member needs no read barrier."""


class FileCollector(MemberObserver):
    """A member's garbage collector. `fresh` is a linearizable read barrier."""

    def __init__(self, host: Host, fresh: Callable[[], Awaitable[None]] = always_fresh) -> None:
        self.host, self._fresh = host, fresh
        self._wakeup = trio.Event()
        self._collecting = trio.Lock()
        self._pauses = 0
        self._clock_offset = 0.0  # wall clock minus boot clock, at the last check
        self._clock_jumped = False  # since the last collection
        self._suspect_attempts: frozenset[tuple[StepKey, int]] = frozenset()  # attempts that were running at the jump
        host.observers.append(self)

    def run_changed(self, batch: Happened) -> None:
        self._check_clock()

    def run_removed(self, run_id: str, plans: Sequence[str] = ()) -> None:
        self._wakeup.set()

    def plans_released(self, plans: Sequence[str]) -> None:
        self._wakeup.set()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Suspend collection for the duration of the block."""
        self._pauses += 1
        try:
            yield
        finally:
            self._pauses -= 1
            self._wakeup.set()

    def _check_clock(self) -> None:
        """Detect a jump of the system clock, after which file timestamps no longer order events."""
        clock, before = self.host.environment.clock, self._clock_offset
        self._clock_offset = clock.wall() / 1000 - clock.boottime()  # boottime includes suspend
        if before and abs(self._clock_offset - before) > SKEW_SECONDS:
            self._clock_jumped = True

    async def run(self) -> None:
        """Collect periodically, and after removals and releases, until cancelled."""
        releases = 0
        while True:
            with trio.move_on_after(INTERVAL_SECONDS):
                while not self._wakeup.is_set() and releases == self.host.engine.state.meta.file_releases:
                    with trio.move_on_after(RELEASE_POLL_SECONDS):
                        await self._wakeup.wait()
            releases = self.host.engine.state.meta.file_releases
            self._wakeup, started_at = trio.Event(), trio.current_time()
            with suppress(Rejected, StorageError):  # no quorum or a full disk; retry on the next pass
                await self.collect()
            await trio.sleep(IDLE_FACTOR * (trio.current_time() - started_at))

    async def collect(self) -> int:
        """Delete unreferenced local files and return the bytes freed. Raises Rejected or StorageError."""
        blobs = self.host.environment.blobs
        async with self._collecting:  # concurrent passes would skip files while the other has the directory locked
            return 0 if blobs is None else await self.collect_from(blobs)

    async def collect_from(self, blobs: BlobStore) -> int:
        """Like `collect`, for any of the cluster's blob stores."""
        host = self.host
        if self._pauses:
            return 0
        self._check_clock()
        now = host.environment.clock.wall() / 1000 - MTIME_LAG_SECONDS
        await self._fresh()
        snapshots, cutoff = host.snapshots_installed, self._safe_cutoff(now)
        if cutoff is None:
            return 0
        garbage = await trio.to_thread.run_sync(blobs.untouched, cutoff)
        if not garbage:
            return 0
        garbage -= await filter_referenced(host, garbage)
        self._check_clock()
        if self._clock_jumped or host.snapshots_installed != snapshots:
            return 0  # a clock jump or snapshot invalidated the scan
        return await trio.to_thread.run_sync(blobs.remove, garbage, cutoff)

    def _safe_cutoff(self, now: float) -> float | None:
        """Return a time before which no running attempt stored a file, or None if timestamps are unreliable."""
        state = self.host.engine.state
        steps = [state.steps[key] for keys in state.attempts.values() for key in keys]
        running = frozenset((key_of(step), step.token) for step in steps)
        starts = [step.started_wall / 1000 for step in steps]
        if self._clock_jumped:
            self._suspect_attempts, self._clock_jumped = running, False
        if not self._suspect_attempts.isdisjoint(running):
            return None
        if starts and max(state.meta.clock / 1000, *starts) - now > SKEW_SECONDS:
            return None  # the clock went back, so new files look older than their attempts
        if any(not state.runs[effect.key[0]].paused for effect in self.host.engine.undecided()):
            starts.append(now)  # the leader may be spilling a value
        if next(self.host.view.pages("keys", *UNRELEASED_FILES), None) is not None:
            starts.append(now)  # the leader may be storing the final files of a run
        return min([now, *(start - SKEW_SECONDS for start in starts)])


def _roots(host: Host) -> Iterator[tuple[int, bytes]]:
    """Return an iterator over the roots that can be consumed in a thread."""
    pending = {table: host.driver.overlay.items(table) for table in ROOT_TABLES}
    return read_roots(host.environment.store, host.environment.blobs, frozenset(host.engine.state.removed), pending)


def read_roots(
    store: Reader,
    blobs: BlobStore | None,
    removed: Collection[int] = (),
    pending: Mapping[str, Mapping[bytes, bytes | None]] | None = None,
) -> Iterator[tuple[int, bytes]]:
    """Yield `(run, JSON)` for every value that may reference files, followed by the bundle manifests.

    `removed` runs are skipped, and `pending` holds unflushed changes by table.
    """
    pending = {table: {} for table in ROOT_TABLES} if pending is None else pending
    for table in VALUE_TABLES:
        yield from _rows(store, table, removed, pending[table])
    seen = set[str]()
    for run, row in chain(_rows(store, "runs", removed, pending["runs"]), _rows(store, "meta", (), pending["meta"])):
        for bundle in referenced_bundles(row):
            if bundle not in seen:
                seen.add(bundle)
                yield run, msgspec.json.encode(stored_file(bundle, 0, bundle))
                if blobs is not None and blobs.has(bundle):
                    yield run, b"".join(blobs.read(bundle))


def _rows(
    store: Reader, table: str, removed: Collection[int], pending: Mapping[bytes, bytes | None]
) -> Iterator[tuple[int, bytes]]:
    for key, value in scan_rows(store, table):
        if key not in pending and run_number(key) not in removed:
            yield run_number(key), value
    for key, changed in pending.items():
        if changed is not None and run_number(key) not in removed:
            yield run_number(key), changed


def scan_rows(
    store: Reader, table: str, start: bytes = b"", stop: bytes | None = None
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of `Reader.scan`, holding few large ones at a time."""
    limit = ROWS
    while True:
        rows = store.scan(table, start, stop, limit=limit)
        yield from rows
        if len(rows) < limit:
            return
        start = rows[-1][0] + b"\0"
        limit = LARGE_ROWS if ROWS * max(len(value) for _, value in rows) > CHUNK_BYTES else ROWS


def run_number(key: bytes) -> int:
    return int.from_bytes(key[:8], "big")


async def _find_in_state(host: Host, find: Callable[[bytes], Iterable[str]], limit: float = math.inf) -> set[str]:
    """Apply `find` to each root in a thread, collecting up to `limit` hashes.

    In a cluster the scan is throttled, because contention for the GIL could cost the member its lease.
    """
    values, hashes = _roots(host), set[str]()

    def scan_chunk() -> bool:
        size = 0
        for _, value in values:
            hashes.update(find(value))
            size += len(value) + ROW_BYTES
            if size >= CHUNK_BYTES or len(hashes) >= limit:
                return len(hashes) < limit
        return False

    started_at = trio.current_time()
    while await trio.to_thread.run_sync(scan_chunk):
        await trio.sleep(0 if host.driver.is_alone else THROTTLE_FACTOR * (trio.current_time() - started_at))
        started_at = trio.current_time()
    return hashes


async def filter_referenced(host: Host, hashes: frozenset[str]) -> frozenset[str]:
    """Return the subset of `hashes` that the state references."""
    if not hashes:
        return hashes
    return frozenset(await _find_in_state(host, lambda value: hashes.intersection(named_hashes(value)), len(hashes)))


async def referenced_files(host: Host) -> set[str]:
    """Return the hashes of all stored files that the state references."""
    return await _find_in_state(host, stored_hashes)


async def referenced_values(host: Host) -> set[str]:
    """Return the hashes of the spilled values and codec payloads that the state references."""
    return await _find_in_state(host, value_blobs)


async def missing_files(host: Host) -> list[str]:
    """Return the referenced hashes that are missing on this member."""
    blobs = host.environment.blobs
    assert blobs is not None, "requires a blob store"
    return sorted(await _find_in_state(host, lambda value: filterfalse(blobs.has, stored_hashes(value))))
