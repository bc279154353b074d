"""Child processes for the storage tests, launched by name with `start` or `run`.

They isolate the test process from kills, resource limits and faults, and report their results on stdout.
"""

from __future__ import annotations

import hashlib
import os
import resource
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

from graft.errors import StorageError
from graft.interfaces import TABLES, LogEntry, WriteBatch
from graft.storage.reader import open_reader
from graft.storage.store import open_store
from tests.support.forking import start_forked

ROOT = Path(__file__).resolve().parents[2]


def start(name: str, *arguments: object, prefix: tuple[str, ...] = (), **options: Any) -> subprocess.Popen[str]:
    """Start the child `name`; its standard output is a pipe."""
    program = f"import sys; sys.path.append({str(ROOT)!r}); from tests.storage import children; children.main()"
    command = [*prefix, sys.executable, "-P", "-c", program, name, *map(str, arguments)]
    return start_forked(command, stdout=subprocess.PIPE, text=True, **options)


def run(name: str, *arguments: object, prefix: tuple[str, ...] = (), **options: Any) -> tuple[int, list[str]]:
    """Run the child `name`, and return its exit code and output lines."""
    child = start(name, *arguments, prefix=prefix, **options)
    output, _ = child.communicate(timeout=600)
    return child.returncode, output.splitlines()


def report(*words: object) -> None:
    print(*words, flush=True)


def numbered_batch(n: int, size: int = 200) -> WriteBatch:
    """Return batch n: entries 3n-2 to 3n, a counter update and a new value. `applied` lags by two batches."""
    entries = [LogEntry(i, n, b"%d:" % i + b"e" * size) for i in range(3 * n - 2, 3 * n + 1)]
    changes = [("runs", b"counter", b"%d" % n), ("values", n.to_bytes(8, "big"), b"%d:" % n + b"v" * size)]
    return WriteBatch(entries=entries, changes=changes, hard_state=b"%d" % n, applied=max(0, 3 * (n - 2)))


def hold(path: str) -> None:
    """Hold the directory until standard input closes."""
    store = open_store(path, command="graft run flow.toml")
    store.commit(numbered_batch(1))
    report("held", os.getpid())
    sys.stdin.read()
    store.close()


def read_on(path: str) -> None:
    """Open a reader, and print the counter at startup and for each input line."""
    reader = open_reader(path)
    report(reader.get("runs", b"counter"))
    for _ in sys.stdin:
        report(reader.get("runs", b"counter"))


def commit_for_ever(path: str, purge: str) -> None:
    """Commit and acknowledge batches until killed."""
    store = open_store(path, quota_bytes=1 << 28, map_bytes=1 << 29)
    n = store.bounds().last // 3
    if n:  # a crash may have come before the state was written
        again = numbered_batch(n)
        store.commit(WriteBatch(changes=again.changes, applied=again.applied))
    while True:
        n += 1
        store.commit(numbered_batch(n))
        report(n)
        if purge == "purge" and n % 10 == 0:
            store.commit(WriteBatch(purge_to=3 * (n - 5)))


def commit_until_refused(path: str, limit: str) -> None:
    """Commit until the store rejects a batch, then verify the data, free space and write again."""
    if int(limit):
        store = open_store(path)
        store.close()
        resource.setrlimit(resource.RLIMIT_FSIZE, (int(limit), resource.RLIM_INFINITY))
    store = open_store(path, quota_bytes=1 << 30)
    n = 0
    try:
        while n < 2000:
            store.commit(numbered_batch(n + 1, size=3000))
            n += 1
    except StorageError as error:
        report(type(error).__name__, "after", n, "|", str(error).replace("\n", " "))
    intact = [e.index for e in store.entries(1, 3 * n, 1 << 30)] == list(range(1, 3 * n + 1))
    report("intact", intact and store.get("runs", b"counter") == b"%d" % n)
    try:
        store.commit(WriteBatch(purge_to=3 * n, changes=[("values", i.to_bytes(8, "big"), None) for i in range(1, n)]))
        end = store.bounds().last + 1  # the log may have accepted a batch that the state rejected
        store.commit(WriteBatch(entries=[LogEntry(end, 1, b"x" * 3000)]))
        report("writable", store.bounds().last == end)
    except StorageError as error:
        report("refuses", type(error).__name__)
    store.close()


def open_as_nobody(path: str, way: str) -> None:
    """Open the store as an unprivileged user."""
    os.setgid(65534)
    os.setuid(65534)
    try:
        (open_store if way == "store" else open_reader)(path).close()
        report("opened")
    except StorageError as error:
        report(type(error).__name__, "|", str(error).replace("\n", " |"))


def read_all(path: str) -> None:
    """Print each record in the store, or the error."""
    signal.alarm(300)
    try:
        store = open_reader(path)
        bounds = store.bounds()
        report("bounds", bounds, store.hard_state())
        for entry in store.entries(bounds.first, bounds.last, 1 << 30):
            report("entry", entry.index, entry.term, entry.data.hex())
        for table in TABLES:
            for key, value in store.scan(table):
                report(table, key.hex(), value.hex(), store.get(table, key) == value)
        store.close()
    except StorageError as error:
        report(type(error).__name__, "|", str(error).replace("\n", " |"))
        sys.exit(3)


def hold_a_read(path: str) -> None:
    """Read once, then sleep in the middle of a read transaction until killed."""
    reader = open_reader(path)
    with reader._environment.begin() as transaction:
        report("reading", transaction.id())
        signal.pause()


def flip_and_read(path: str) -> None:
    """For each `OFFSET MASK` input line, flip those bits, read the whole store in a fork, and restore them.

    Prints `OFFSET same`, `OFFSET different`, `OFFSET refused` or `OFFSET died`. The fork is needed because some
    corruption crashes LMDB.
    """
    data = Path(path) / "store" / "data.mdb"
    expected = digest(path)
    descriptor = os.open(data, os.O_RDWR)
    for line in sys.stdin:
        offset, mask = map(int, line.split())
        original = os.pread(descriptor, 1, offset)
        os.pwrite(descriptor, bytes([original[0] ^ mask]), offset)
        report(offset, outcome_of_reading(path, expected))
        os.pwrite(descriptor, original, offset)


def outcome_of_reading(path: str, expected: bytes) -> str:
    pid = os.fork()
    if pid == 0:
        signal.alarm(120)
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        try:
            os._exit(0 if digest(path) == expected else 1)
        except StorageError:
            os._exit(2)
        except BaseException:
            traceback.print_exc()
            os._exit(4)
    _pid, status = os.waitpid(pid, 0)
    return {0: "same", 256: "different", 512: "refused"}.get(status, "died" if os.WIFSIGNALED(status) else "raised")


def digest(path: str) -> bytes:
    """Return a hash of the store's readable contents."""
    store = open_reader(path)
    bounds = store.bounds()
    contents: list[Any] = [bounds, store.hard_state(), store.entries(bounds.first, bounds.last, 1 << 40)]
    for table in TABLES:
        rows = store.scan(table)
        contents.append(rows)
        if [store.get(table, key) for key, _value in rows] != [value for _key, value in rows]:
            contents.append("get differs")
    store.close()
    return hashlib.sha256(repr(contents).encode()).digest()


CHILDREN: dict[str, Callable[..., None]] = {
    child.__name__: child
    for child in (
        hold,
        read_on,
        commit_for_ever,
        commit_until_refused,
        open_as_nobody,
        read_all,
        hold_a_read,
        flip_and_read,
    )
}


def main() -> None:
    CHILDREN[sys.argv[1]](*sys.argv[2:])
