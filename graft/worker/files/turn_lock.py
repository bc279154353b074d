"""The lock that gives one run of a flow the turn in its directory, and the record of each turn.

The lock is an `flock`, so it ends with its process. Like `graft.worker.files.output_locks`, it is outside the data
directory and covers one user on one machine. Each turn leaves a record next to it, named after the time of its start.
Everything here blocks. The constructors and `write` raise OSError.
"""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from graft.platform.files import read_file
from graft.worker.files.output_locks import lasting_directory
from graft.worker.files.write_ledger import short_digest

MAX_TURNS: Final = 1000  # records of one flow in one directory


class RunIdentity(NamedTuple):
    """A run among those of all data directories. Its id alone may have been used before."""

    id: str
    started_ms: int


class Turn(msgspec.Struct):
    """The period in which a run had the directory. Consecutive turns of one run share a record."""

    run: RunIdentity
    since_ns: int
    until_ns: int = 0  # 0 while it lasts, and after a crash until the next run has listed its files
    needs_listing: bool = True  # The next run has to list the files that have changed in this period.
    has_conflict: bool = False  # The run was stopped, because another has overwritten its files.
    exempt: set[bytes] = set()  # the files that it has passed on as stored copies, and those with its own output
    files: msgspec.Raw = msgspec.Raw(b"\x80")  # see `graft.worker.files.left_files`; by default an empty map


class TurnRecords:
    """The records of a flow's turns in a directory."""

    def __init__(self, directory: str, flow: str) -> None:
        self.directory = os.path.realpath(directory)
        self.path = lasting_directory() / "turns" / (short_digest(self.directory) + short_digest(flow))

    def names(self) -> list[str]:
        """Return the names of the records, the latest first."""
        try:
            return sorted(filter(str.isdigit, os.listdir(self.path)), reverse=True)
        except OSError:
            return []

    def read(self, name: str) -> Turn | None:
        try:
            return msgspec.msgpack.decode(read_file(self.path / name), type=Turn)
        except OSError, msgspec.DecodeError:  # It was pruned meanwhile, or truncated by a power cut.
            return None

    def read_latest(self) -> Turn | None:
        """Return the latest record, and remove the oldest ones. The caller must have the lock."""
        names = self.names()
        for name in names[MAX_TURNS:]:
            with suppress(OSError):
                os.unlink(self.path / name)
        return self.read(names[0]) if names else None

    def write(self, turn: Turn) -> None:
        """Add or replace a record. The caller must have the lock."""
        unfinished = self.path / "new"
        unfinished.write_bytes(msgspec.msgpack.encode(turn))
        os.replace(unfinished, self.path / str(turn.since_ns))


class TurnLock:
    """One process's handle on the lock next to some records. The file has the pid and the run of its latest owner."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._descriptor = os.open(directory / "lock", os.O_RDWR | os.O_CREAT, 0o600)

    def try_acquire(self, run_id: str) -> bool:
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        os.pwrite(self._descriptor, f"{os.getpid()} {run_id}\n".encode(), 0)
        return True

    def read_owner(self) -> tuple[int, str]:
        line = os.pread(self._descriptor, 1024, 0).partition(b"\n")[0]
        pid, _, run_id = line.decode(errors="replace").partition(" ")
        return int(pid) if pid.isdecimal() else 0, run_id

    def release(self) -> None:
        fcntl.flock(self._descriptor, fcntl.LOCK_UN)  # A fork may share the descriptor.

    def close(self) -> None:
        os.close(self._descriptor)
