"""A SQLite search index of finished runs.

The index is derived data, and is rebuilt if deleted. Matches are verified against the state, so false positives are
harmless, and `Coverage` records exactly which runs are indexed to rule out false negatives.

Each run is a set of terms: its words, plus a hash of each field-value pair such as `status=failed`. FTS5 intersects
these sets quickly and returns the newest runs first. An encrypted directory stores keyed hashes of the terms.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from hashlib import blake2b
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
from attrs import frozen

from graft.security.keys.file_keys import file_key

if TYPE_CHECKING:
    import sqlite3  # imported lazily at run time

DIRECTORY: Final = "search"  # in the data directory
FILE: Final = "runs-3.sqlite"  # the version changes with the schema or the terms; the owner deletes other versions
HASHED_FILE: Final = "hashed-" + FILE
PAGE_SIZE: Final = 200  # runs per lookup
BUSY_SECONDS: Final = 1.0
WAL_PAGES: Final = 128  # the default lets the log grow to 4 MiB, however small the index is

_SCHEMA: Final = """
create virtual table if not exists runs using fts5(terms, detail=none, columnsize=0, tokenize="ascii tokenchars '_'");
create table if not exists reopened (run integer primary key, generation integer not null);
create table if not exists live (run integer primary key);
create table if not exists coverage (one integer primary key, applied integer, floor integer, next_run integer);
"""


@frozen
class Coverage:
    """The indexed runs: those numbered in `[floor, next_run)` that had finished at log index `applied`."""

    applied: int
    floor: int
    next_run: int


class IndexedRun(msgspec.Struct, frozen=True):
    """A run in the index. `terms` are separated by spaces."""

    run: int
    generation: int
    terms: str


@frozen
class CandidatePage:
    """The candidates among runs numbered `low` and up, newest first. `numbers` is None if all are candidates."""

    low: int
    numbers: Sequence[int] | None = None


class IndexFailed(Exception):
    """The index is corrupt, locked or closed, or the disk is full."""


class RunIndex:
    """The thread-safe index of a data directory. Every method except `close` can raise IndexFailed."""

    def __init__(self, data: Path, *, create: bool = False) -> None:
        """Open the index, which must exist unless `create` is set."""
        import sqlite3

        directory = data / DIRECTORY
        self._key = file_key(directory)
        file = directory / (HASHED_FILE if self._key else FILE)
        self._errors, self._lock = (sqlite3.Error, OSError), threading.Lock()
        try:
            if create:
                directory.mkdir(mode=0o700, exist_ok=True)
                for other in list(directory.glob("*runs-*.sqlite*")):
                    if FILE not in other.name:
                        other.unlink(missing_ok=True)
            self._connection = sqlite3.connect(
                f"{file.absolute().as_uri()}?mode={'rwc' if create else 'rw'}",
                uri=True,
                timeout=BUSY_SECONDS,
                isolation_level=None,
                check_same_thread=False,
            )
        except self._errors as error:
            raise IndexFailed(str(error)) from error
        if create:
            try:
                with self._locked() as connection:
                    # A power failure may lose recent writes, but their coverage is lost with them.
                    connection.executescript(f"pragma journal_mode = wal; pragma synchronous = normal; {_SCHEMA}")
                    connection.execute(f"pragma wal_autocheckpoint = {WAL_PAGES}")
            except IndexFailed:
                self.close()
                raise

    def close(self) -> None:
        with self._lock:
            self._connection.close()

    @contextmanager
    def _locked(self) -> Iterator[sqlite3.Connection]:
        with self._lock:
            try:
                yield self._connection
            except self._errors as error:
                raise IndexFailed(str(error)) from error

    def _stored(self, terms: str) -> str:
        """Return the stored form of space-separated terms."""
        if not self._key:
            return terms
        words = terms.encode(errors="surrogatepass").lower().split()
        return " ".join(blake2b(word, key=self._key, person=b"search", digest_size=8).hexdigest() for word in words)

    def coverage(self) -> Coverage | None:
        """Return the coverage, or None if the index is empty."""
        with self._locked() as connection:
            row = connection.execute("select applied, floor, next_run from coverage").fetchone()
        return None if row is None else Coverage(*row)

    def live(self, low: int = 0, below: int = 1 << 62) -> set[int]:
        """Return the runs in a range that were unfinished when they came to be covered, and have no entry yet."""
        with self._locked() as connection:
            rows = connection.execute("select run from live where run >= ? and run < ?", (low, below))
            return {run for (run,) in rows}

    def reopened(self) -> Mapping[int, int]:
        """Return the generation of each indexed run that has been reopened."""
        with self._locked() as connection:
            return dict(connection.execute("select run, generation from reopened").fetchall())

    def write(
        self,
        entries: Iterable[IndexedRun],
        removed: Iterable[int] = (),
        coverage: Coverage | None = None,
        unfinished: Iterable[int] = (),
    ) -> None:
        """Atomically upsert `entries`, delete the `removed` runs, and record the `unfinished` ones."""
        entries = list(entries)
        numbers = [(run,) for run in (*(entry.run for entry in entries), *removed)]
        with self._locked() as connection, connection:
            run = connection.executemany
            connection.execute("begin immediate")
            run("delete from runs where rowid = ?", numbers)
            run("delete from reopened where run = ?", numbers)
            run("delete from live where run = ?", numbers)
            run("insert or ignore into live values (?)", [(number,) for number in unfinished])
            run("insert into runs (rowid, terms) values (?, ?)", [(e.run, self._stored(e.terms)) for e in entries])
            run("insert into reopened values (?, ?)", [(e.run, e.generation) for e in entries if e.generation > 1])
            if coverage is not None:
                row = (coverage.applied, coverage.floor, coverage.next_run)
                connection.execute("insert or replace into coverage values (1, ?, ?, ?)", row)

    def compact(self) -> None:
        with self._locked() as connection:
            connection.execute("insert into runs (runs) values ('optimize')")
            connection.execute("vacuum")
            connection.execute("pragma wal_checkpoint(truncate)")

    def lookup(self, terms: Iterable[str], below: int, floor: int) -> CandidatePage:
        """Return the newest page of runs numbered in `[floor, below)` that contain all `terms`.

        A term may list alternatives, separated by spaces.
        """
        choices = (" OR ".join(f'"{word}"' for word in self._stored(term).split(" ")) for term in terms)
        expression = " AND ".join(f"({choice})" for choice in choices)
        query = "select rowid from runs where runs match ? and rowid < ? and rowid >= ? order by rowid desc limit ?"
        with self._locked() as connection:
            numbers = [run for (run,) in connection.execute(query, (expression, below, floor, PAGE_SIZE))]
        return CandidatePage(numbers[-1] if len(numbers) == PAGE_SIZE else floor, numbers)


def compact_index(data: Path) -> None:
    """Reclaim the disk space of deleted runs. Raises IndexFailed."""
    with closing(RunIndex(data)) as index:
        index.compact()
