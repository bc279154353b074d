"""A record of which step last wrote each declared output file.

A step may collect a file that an earlier step of its run wrote. Timestamps cannot tell such a file from the output of a
concurrent run, of another item of the same map, or of a failed attempt, so attempts record what they wrote.

An entry is a symbolic link, which is replaced atomically and takes no disk block. Entries for a run's private files are
removed with its scratch directory; the others expire. Everything here blocks.
"""

from __future__ import annotations

import fcntl
import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import blake2b
from pathlib import Path
from typing import Final, NamedTuple

from graft.worker.assignment import Assignment
from graft.worker.cache.digests import DIGESTS
from graft.worker.files.access import AbandonFlag
from graft.worker.workspace import LEDGER_SUFFIX

EXPIRY_SECONDS: Final = 7 * 24 * 3600
PRUNE_SECONDS: Final = 24 * 3600
COMMANDS_DIRECTORY: Final = "commands"  # see `graft.worker.cache.observed_commands`
PERIODS_DIRECTORY: Final = "periods"  # see `graft.worker.files.step_periods`
REMOVALS_DIRECTORY: Final = "removals"  # see `graft.worker.cache.removals`
REMOVED: Final = "removed"  # the `writer` of a file that a step has removed
_INDEX: Final = re.compile(r"\[[^\]]*\]")


class LedgerEntry(NamedTuple):
    ctime_ns: int  # the file's ctime after the write
    run: str
    writer: str
    digest: str = ""  # hashes an incremental command's inputs, another step's path, or a result file's content


def short_digest(text: str) -> str:
    return blake2b(text.encode(errors="surrogatepass"), digest_size=6).hexdigest()  # an entry fits in its inode


def hash_file(file: str) -> str:
    return DIGESTS.digest(file, AbandonFlag())


def writer_of(assignment: Assignment) -> str:
    # Map items count as one writer, so none collects another's files. Loop iterations build on each other.
    return short_digest(assignment.path if assignment.node.repeat else _INDEX.sub("", assignment.path))


def private_link(scratch: str, file: str, is_result: bool = False) -> Path:
    """Return the location of a run's private entry for a resolved path."""
    return Path(scratch + LEDGER_SUFFIX, short_digest(file) + "-result" * is_result)


def read_entry(link: Path) -> LedgerEntry | None:
    try:
        ctime_ns, run, writer, digest = os.readlink(link).split(" ")
        return LedgerEntry(int(ctime_ns), run, writer, digest)
    except OSError, ValueError:
        return None


def write_entry(link: Path, entry: LedgerEntry) -> None:
    text = " ".join(map(str, entry))
    try:
        link.symlink_to(text)
    except FileExistsError, FileNotFoundError:
        link.parent.mkdir(parents=True, exist_ok=True)
        unfinished = link.with_suffix(f".{os.urandom(4).hex()}")
        unfinished.symlink_to(text)
        unfinished.replace(link)


class WriteLedger:
    """The ledger as one attempt sees it. Its shared part is next to the directory `locks`.

    `is_result` selects the run's own record of a file: see `graft.worker.files.shared_results`.
    """

    def __init__(self, locks: Path, assignment: Assignment) -> None:
        self._locks, self._shared, self._workspace = locks, locks.with_name("writers"), assignment.workspace
        self.run = short_digest(os.fsdecode(assignment.workspace.scratch) or assignment.run_id)
        self.writer = writer_of(assignment)

    def entry(self, ctime_ns: int, content: str = "") -> LedgerEntry:
        return LedgerEntry(ctime_ns, self.run, self.writer, content and short_digest(content))

    def get(self, file: str, *, is_result: bool = False) -> LedgerEntry | None:
        with suppress(OSError, ValueError):  # an invalid path
            return read_entry(self._link(file, is_result))
        return None

    def put(self, file: str, entry: LedgerEntry, *, is_result: bool = False) -> None:
        write_entry(self._link(file, is_result), entry)

    def note_removal(self, file: str) -> None:
        """Record that an output went during this attempt, unless a step that ended sooner has accounted for that."""
        last_write = self.get(file)
        if last_write is not None and last_write.writer != REMOVED:
            self.put(file, LedgerEntry(0, self.run, REMOVED))

    def is_removed(self, file: str) -> bool:
        """Return whether another run has removed a file since it was last written."""
        last_write = self.get(file)
        return last_write is not None and last_write.writer == REMOVED and last_write.run != self.run

    def is_overwritten(self, file: str, ours: LedgerEntry) -> bool:
        """Return whether another run has changed a file since this one recorded it as a result. Raises OSError."""
        last_write = self.get(file)
        if last_write is None or last_write.run == ours.run:
            return False
        # A cached result may be older than the file that it was recorded with.
        is_older = bool(ours.digest) and last_write.ctime_ns == os.stat(file).st_ctime_ns
        return (last_write.ctime_ns > ours.ctime_ns or is_older) and short_digest(hash_file(file)) != ours.digest

    def exchange(self, file: str, entry: LedgerEntry) -> LedgerEntry | None:
        """Replace the entry of a file that the caller has no lock for, and return the previous one."""
        with _exclusive(self._link(file).parent):
            previous = self.get(file)
            self.put(file, entry)
        return previous

    def needs_pruning(self) -> bool:
        try:
            return time.time() - self._shared.with_name("pruned").stat().st_mtime > PRUNE_SECONDS
        except FileNotFoundError:
            return True

    def prune(self) -> None:
        """Remove expired entries and abandoned locks."""
        self._shared.with_name("pruned").touch()
        now = time.time()
        periods = self._locks.with_name(PERIODS_DIRECTORY)
        commands = self._locks.with_name(COMMANDS_DIRECTORY)
        for path in (
            *self._shared.glob("*"),
            *self._locks.glob("*"),
            *periods.glob("*"),
            *commands.glob("*"),
            *self._locks.with_name(REMOVALS_DIRECTORY).glob("*"),
        ):
            with suppress(OSError):
                if now - path.lstat().st_mtime > EXPIRY_SECONDS:
                    path.unlink()

    def _link(self, file: str, is_result: bool = False) -> Path:
        file = os.path.realpath(file)
        if is_result or self._workspace.is_private(file):
            return private_link(os.fsdecode(self._workspace.scratch), file, is_result)
        return self._shared / short_digest(file)


@contextmanager
def _exclusive(directory: Path) -> Iterator[None]:
    directory.mkdir(parents=True, exist_ok=True)
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        fcntl.flock(descriptor, fcntl.LOCK_UN)  # a fork may share the descriptor
        os.close(descriptor)
