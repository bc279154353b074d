"""Storage benchmarks: `python -m tests.bench.bench_storage [--runs 100000]`.

The baseline is a 4 KiB write to a preallocated file plus fdatasync. Results are multiples of it because the disk
dominates: under contention, one machine ranges from 0.15 ms to 8 ms. Alternative log implementations are included for
comparison.
"""

from __future__ import annotations

import argparse
import os
import sqlite3
import statistics
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

import lmdb

from graft.interfaces import Change, LogEntry, WriteBatch
from graft.storage.check import verify
from graft.storage.store import DiskStore, open_store
from tests.bench.floor import sync_times

ROUNDS = 200


def milliseconds(work: Callable[[int], object], rounds: int = ROUNDS) -> list[float]:
    """Return the sorted durations of the rounds."""
    times = []
    for n in range(1, rounds + 1):
        started = time.perf_counter()
        work(n)
        times.append((time.perf_counter() - started) * 1000)
    return sorted(times)


def show(name: str, times: list[float], floor: float | None = None) -> float:
    median = statistics.median(times)
    ratio = "" if floor is None else f"   {median / floor:6.2f} × floor"
    print(f"{name:44} median {median:8.3f} ms   p99 {times[int(len(times) * 0.99) - 1]:8.3f} ms{ratio}")
    return median


def key(*numbers: int) -> bytes:
    return b"".join(number.to_bytes(8, "big") for number in numbers)


# Baselines


def floor(directory: Path) -> float:
    return show("floor: one fdatasync of 4 KiB", sorted(seconds * 1000 for seconds in sync_times(directory)))


def time_log_batches(directory: Path) -> list[float]:
    """Time write batches of one 150-byte entry."""
    store = open_store(directory)
    times = milliseconds(lambda n: store.commit(WriteBatch(entries=[LogEntry(n, 1, b"e" * 150)])))
    store.close()
    return times


def synced_writes(file: Path) -> list[float]:
    """Time the baseline with a single write-and-sync system call."""
    with file.open("wb", buffering=0) as stream:
        stream.write(bytes((ROUNDS + 1) * 4096))
        os.fsync(stream.fileno())
        return milliseconds(lambda n: os.pwritev(stream.fileno(), [b"x" * 4096], n * 4096, os.RWF_DSYNC))


def lmdb_commits(directory: Path, *, metasync: bool) -> list[float]:
    """Time single-record LMDB commits. Without `metasync`, a power failure can lose the last one."""
    directory.mkdir()
    environment = lmdb.Environment(str(directory), map_size=1 << 30, metasync=metasync)

    def commit(n: int) -> None:
        with environment.begin(write=True) as transaction:
            transaction.put(key(n), b"e" * 150)

    times = milliseconds(commit)
    environment.close()
    return times


def sqlite_commits(file: Path) -> list[float]:
    """Time single-row SQLite commits in WAL mode with full sync."""
    connection = sqlite3.connect(file, isolation_level=None)
    connection.execute("pragma journal_mode = wal")
    connection.execute("pragma synchronous = full")
    connection.execute("create table log (number integer primary key, data blob)")
    times = milliseconds(lambda n: connection.execute("insert into log values (?, ?)", (n, b"e" * 150)))
    connection.close()
    return times


def floor_of_bytes(directory: Path, rows: int, size: int) -> float:
    """Time a raw LMDB commit of `rows` pre-encoded records of `size` bytes."""
    directory.mkdir()
    environment = lmdb.Environment(str(directory), map_size=1 << 32)
    batches = iter([[(key(n, i), b"x" * size) for i in range(rows)] for n in range(40)])

    def commit(_n: int) -> None:
        with environment.begin(write=True) as transaction:
            transaction.cursor().putmulti(next(batches))

    times = milliseconds(commit, 40)
    environment.close()
    return show(f"floor: {rows} ready-made records in one commit", times)


# Graft's store


def large_batch(n: int) -> WriteBatch:
    """Return a batch of 1000 entries and 3000 changes, a third of which overwrite others in the batch."""
    first = 1000 * (n - 1) + 1
    changes: list[Change] = []
    for i in range(1000):
        changes += [("steps", key(n, i), b"s" * 80), ("values", key(n, i), b"v" * 60), ("steps", key(n, i), b"t" * 90)]
    return WriteBatch(entries=[LogEntry(first + i, 1, b"e" * 150) for i in range(1000)], changes=changes, applied=first)


def time_batches(directory: Path, make: Callable[[int], WriteBatch], rounds: int) -> tuple[list[float], list[float]]:
    """Return the milliseconds per commit, in total and up to `staged`."""
    store = open_store(directory)
    ready = iter([make(n) for n in range(1, rounds + 1)])
    staging = []

    def commit(_n: int) -> None:
        started = time.perf_counter()
        store.commit(next(ready), lambda: staging.append((time.perf_counter() - started) * 1000))

    whole = milliseconds(commit, rounds)
    store.close()
    return whole, sorted(staging)


def commit_with_busy_thread(directory: Path, handshake: bool) -> float:
    """Time a large commit on another thread while this one computes, optionally waiting for `staged` first."""
    store = open_store(directory)
    times = []
    for n in range(1, 6):
        batch, staged, done = large_batch(n), threading.Event(), threading.Event()

        def commit(
            write_batch: WriteBatch = batch, staged: threading.Event = staged, done: threading.Event = done
        ) -> None:
            store.commit(write_batch, staged.set)
            done.set()

        started = time.perf_counter()
        thread = threading.Thread(target=commit)
        thread.start()
        if handshake:
            staged.wait()
        while not done.is_set():
            sum(range(200))
        times.append((time.perf_counter() - started) * 1000)
        thread.join()
    store.close()
    return statistics.median(times)


def reads(store: DiskStore) -> None:
    some = store.scan("steps", limit=1)[0][0]
    for name, read in {
        "get, there": lambda: store.get("steps", some),
        "get, not there": lambda: store.get("steps", key(1 << 40)),
        "scan of 100": lambda: store.scan("values", limit=100),
        "100 entries of the log": lambda: store.entries(1, 100, 1 << 30),
    }.items():
        rounds = 2000
        started = time.perf_counter()
        for _ in range(rounds):
            read()
        print(f"{name:44} {(time.perf_counter() - started) / rounds * 1e6:8.2f} µs")


def many_runs(directory: Path, count: int) -> None:
    """Time opening and verifying a store with `count` finished five-step runs."""
    store = open_store(directory)
    for base in range(0, count, 1000):
        changes: list[Change] = []
        for run in range(base, min(base + 1000, count)):
            changes += [("runs", key(run), b"r" * 200), ("keys", key(run * 7919 % count, run), key(run))]
            changes += [("steps", key(run, i), b"s" * 90) for i in range(5)]
            changes += [("values", key(run, i), b"v" * 60) for i in range(5)]
            changes += [("events", key(run, i), b"e" * 300) for i in range(2)]
        store.commit(WriteBatch(changes=changes))
    store.close()
    megabytes = (directory / "store" / "data.mdb").stat().st_size >> 20
    os.sync()

    def reopen(_n: int) -> None:
        open_store(directory).close()

    show(f"open and close, {count} runs, {megabytes} MiB", milliseconds(reopen, 20))
    report = verify(directory)
    print(f"{'walk of all of it':44} {report.seconds:8.2f} s    {report.records} records, {report.pages} pages")


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--runs", type=int, default=100_000)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="graft-bench-") as name:
        directory = Path(name)
        one = floor(directory)
        show("  the same with RWF_DSYNC", synced_writes(directory / "dsync"), one)
        show("log: a turn of one entry", time_log_batches(directory / "log"), one)
        show("  the same by LMDB", lmdb_commits(directory / "lmdb", metasync=True), one)
        show("  by LMDB without syncing its meta page", lmdb_commits(directory / "meta", metasync=False), one)
        show("  by SQLite's WAL", sqlite_commits(directory / "sqlite"), one)
        thousand = floor_of_bytes(directory / "bytes", 3000, 100)
        whole, staging = time_batches(directory / "big", large_batch, 40)
        show("commit of 1000 entries and 3000 changes", whole, thousand)
        show("  of that until only the sync is left", staging, thousand)
        print(f"{'again, beside a busy thread':44} {commit_with_busy_thread(directory / 'busy', False):8.1f} ms")
        print(
            f"{'again, and that one waits for `staged`':44} {commit_with_busy_thread(directory / 'wait', True):8.1f} ms"
        )
        store = open_store(directory / "big")
        reads(store)
        store.close()
        many_runs(directory / "many", arguments.runs)


if __name__ == "__main__":
    main()
