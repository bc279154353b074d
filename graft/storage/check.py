"""The integrity check that follows an unclean shutdown.

LMDB survives crashes and power loss, so the check looks for data that the disk lost or corrupted. A full walk costs
about 2 µs per record. To keep start-up fast, only files up to INLINE_BYTES are checked inline. Larger ones are checked
by a low-priority child process while the store is in use; if it finds corruption, the next commit fails.

No shutdown counts as clean until a walk has completed. See decision 2.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec
from attrs import evolve, frozen

from graft.errors import StorageError, StoreCorrupt
from graft.platform.launcher import start_python
from graft.storage.directory import Layout
from graft.storage.environment import open_environment
from graft.storage.failures import corruption_error
from graft.storage.meta_pages import Read
from graft.storage.migration import open_migrated
from graft.storage.reader import read_log
from graft.storage.records import entry_name
from graft.storage.segment_log import Watermark
from graft.storage.walk import MAX_DAMAGES, Damage, Walk

INLINE_BYTES = 2 << 20
EXIT_DAMAGED = 3


@frozen
class WalkReport:
    """The result of an integrity check."""

    damages: tuple[Damage, ...]
    pages: int
    records: int
    seconds: float

    def error(self, root: Path) -> StoreCorrupt | None:
        """Return an error describing the corruption, if any."""
        if not self.damages:
            return None
        more = len(self.damages) - 1
        return corruption_error(root, f"{self.damages[0]}" + (f" (and {more} more)" if more else ""))


def walk_file(data: Path) -> WalkReport:
    """Check a data file whose pages are not being modified. Raises OSError."""
    descriptor = os.open(data, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return _walk(lambda offset, size: os.pread(descriptor, size, offset))
    finally:
        os.close(descriptor)


def verify(root: Path | str) -> WalkReport:
    """Check a data directory's store, even while another process writes to it.

    Raises StorageError if there is no store, StoreFormatUnknown, or StoreCorrupt if the head is unreadable.
    """
    layout = open_migrated(Path(root))
    try:
        environment, _reads, head = open_environment(layout)
    except StoreCorrupt:
        report = walk_file(layout.data)  # independent of LMDB, and may give a better diagnosis
        if report.damages:
            return report
        raise
    try:
        with environment.begin():  # keeps the writer from reusing the pages that the walk is about to read
            report = walk_file(layout.data)
    finally:
        environment.close()
    return evolve(report, damages=report.damages + tuple(_check_log(layout, Watermark(head.frame, head.applied))))


def _check_log(layout: Layout, watermark: Watermark) -> Iterator[Damage]:
    try:
        log = read_log(layout, watermark)
    except StoreCorrupt as error:
        yield Damage("structure", error.message)
        return
    with closing(log):
        for index in log.damaged(log.first, log.last)[:MAX_DAMAGES]:
            yield Damage(entry_name(index), "it cannot be read")


def _walk(read: Read) -> WalkReport:
    started = time.perf_counter()
    walk = Walk(read)
    damages = walk.run()
    return WalkReport(damages, walk.pages, walk.records, time.perf_counter() - started)


class BackgroundCheck:
    """An integrity check in a child process."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._child: subprocess.Popen[bytes] | None = start_python(
            "-m",
            "graft.storage",
            os.fspath(root.absolute()),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        self.report: WalkReport | None = None

    def poll(self) -> StoreCorrupt | None:
        """Return any corruption found, without blocking. `report` stays None if the child failed."""
        if self._child is None or self._child.poll() is None:
            return None
        return self._finish(self._child)

    def wait(self) -> StoreCorrupt | None:
        return None if self._child is None else self._finish(self._child)

    def _finish(self, child: subprocess.Popen[bytes]) -> StoreCorrupt | None:
        self._child = None
        output, _ = child.communicate()
        if child.returncode not in (0, EXIT_DAMAGED):
            return None
        self.report = msgspec.json.decode(output, type=WalkReport)
        return self.report.error(self._root)

    def stop(self) -> None:
        """Kill the child if it is still running."""
        if self._child is not None:
            self._child.kill()
            self._child.communicate()
            self._child = None


def main(arguments: list[str]) -> int:
    """Print the report as JSON, and return 0 if the store is intact, 3 if it is corrupt, or 1 on other errors."""
    os.nice(19)
    try:
        report = verify(arguments[0])
    except StoreCorrupt as error:
        report = WalkReport((Damage("structure", error.message),), 0, 0, 0.0)
    except StorageError as error:
        print(error, file=sys.stderr)
        return 1
    sys.stdout.buffer.write(msgspec.json.encode(report) + b"\n")
    return EXIT_DAMAGED if report.damages else 0
