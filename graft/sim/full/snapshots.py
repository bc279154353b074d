"""Snapshots of the state that real tasks leave in files, SQLite and DuckDB databases, and Python values.

A snapshot omits what a correct retry may change: the order of rows and lines, SQLite's row ids, and current timestamps.
"""

from __future__ import annotations

import gzip
import hashlib
import re
import shutil
import sqlite3
import sys
import tempfile
import zipfile
import zlib
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final

from attrs import evolve, frozen

from graft.sim.full.scratch import ScratchView

NEW_FILES: Final = "new files"
DELETED_FILES: Final = "deleted files"
SQLITE_HEADER: Final = b"SQLite format 3\0"
SQLITE_SIDECARS: Final = ("-wal", "-shm", "-journal")
SHADOW_TABLES: Final = ("data", "idx", "content", "docsize", "config", "segments", "segdir", "stat", "node", "parent")
MAX_TEXT_BYTES: Final = 16 << 20  # a larger file is compared by its checksum
DAY_SECONDS: Final = 86_400
_SIDECAR: Final = re.compile(f"({'|'.join(SQLITE_SIDECARS)})$")
_TIMESTAMP: Final = re.compile(r"(\d{4}-\d\d-\d\d)[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?|\b(\d{10})(?:\d{3}|\.\d+)?\b")


@frozen
class Contents:
    """A multiset of rows, lines or other units. `file` is the relative path of the file that holds them, if any."""

    unit: str
    items: Counter[str]
    file: str = ""

    @classmethod
    def of(cls, unit: str, items: Iterable[str], file: str = "") -> Contents:
        return cls(unit, Counter(_TIMESTAMP.sub(_mask_if_current, item) for item in items), file)

    def relocate(self, view: ScratchView) -> Contents:
        """Return a copy in which stored paths do not depend on the run's scratch directory."""
        return evolve(self, items=Counter({view.hide_location(item): count for item, count in self.items.items()}))


Snapshot = dict[str, Contents]
"""The parts of the state, by names such as `out.csv`, `shop.db:sales` and `world.mail.sent`."""


def _mask_if_current(match: re.Match[str]) -> str:
    now = datetime.now(UTC)
    if match[2]:
        is_current = abs(int(match[2]) - now.timestamp()) < DAY_SECONDS
    else:
        is_current = any(match[1] == str(now.date() + timedelta(days)) for days in (-1, 0, 1))  # in any time zone
    return "<now>" if is_current else match[0]


def snapshot_value(name: str, value: Any, depth: int) -> Snapshot:
    """Capture a JSON-like value, with a separate part for each key of the outer `depth` levels."""
    if isinstance(value, dict) and depth:
        parts = (snapshot_value(f"{name}.{key}", item, depth - 1) for key, item in value.items())
        return {key: contents for part in parts for key, contents in part.items()}
    if isinstance(value, (dict, list, tuple)):
        return {name: Contents.of("item", map(repr, value.items() if isinstance(value, dict) else value))}
    return {name: Contents.of("value", [repr(value)])}


def snapshot_files(view: ScratchView, is_ignored: Callable[[str], bool]) -> Snapshot:
    """Capture the files that were written, added or deleted in the working directory."""

    def compared(names: Iterable[str]) -> list[str]:
        return [name for name in names if not name.endswith(SQLITE_SIDECARS) and not is_ignored(name)]

    written, added, deleted = view.changes()
    snapshot: Snapshot = {}
    for name in compared(dict.fromkeys(_SIDECAR.sub("", name) for name in written)):  # a commit may be only in the log
        snapshot |= snapshot_file(view.cwd, name)
    return snapshot | {
        NEW_FILES: Contents.of("file", compared(added)),
        DELETED_FILES: Contents.of("file", compared(deleted)),
    }


def snapshot_file(directory: Path, name: str) -> Snapshot:
    """Capture a file, or nothing if it does not exist."""
    file = directory / name
    if not file.is_file():
        return {}
    with file.open("rb") as stream:
        header = stream.read(len(SQLITE_HEADER))
    with suppress(sqlite3.Error, zipfile.BadZipFile, gzip.BadGzipFile, zlib.error, EOFError, UnicodeDecodeError):
        if header == SQLITE_HEADER:
            return _snapshot_database(file, name)
        if header[8:12] == b"DUCK" and (tables := _snapshot_duckdb(file, name)) is not None:
            return tables
        if header.startswith(b"PK\3\4"):  # archives embed the time
            with zipfile.ZipFile(file) as archive:
                members = [f"{member.filename} (CRC {member.CRC:08x})" for member in archive.infolist()]
            return {name: Contents.of("file", members, name)}
        with gzip.open(file) if header.startswith(b"\x1f\x8b") else file.open("rb") as source:
            if len(data := source.read(MAX_TEXT_BYTES + 1)) <= MAX_TEXT_BYTES:
                return {name: Contents.of("line", map(repr, data.decode().splitlines()), name)}
    with file.open("rb") as stream:
        digest = hashlib.file_digest(stream, "sha256").hexdigest()
    return {name: Contents("byte", Counter({f"SHA-256 {digest[:16]}": file.stat().st_size}), name)}


def _snapshot_database(file: Path, name: str) -> Snapshot:
    """Read the committed rows from a copy, because a task may hold a lock."""
    with tempfile.TemporaryDirectory() as directory:
        for suffix in ("", "-wal", "-journal"):
            with suppress(FileNotFoundError):
                shutil.copyfile(f"{file}{suffix}", f"{directory}/copy{suffix}")
        with closing(sqlite3.connect(f"{directory}/copy")) as db:
            query = "select name, rootpage from sqlite_master where type = 'table' and name not glob 'sqlite_*'"
            pages = dict(db.execute(query))
            shadows = {f"{table}_{suffix}" for table, page in pages.items() if not page for suffix in SHADOW_TABLES}
            tables = sorted(pages.keys() - shadows)
            return {f"{name}:{table}": Contents.of("row", _rows(db, table), name) for table in tables}


def _snapshot_duckdb(file: Path, name: str) -> Snapshot | None:
    """Read the rows from a copy, or return None if that fails. Equal rows do not give equal bytes."""
    if (duckdb := sys.modules.get("duckdb")) is None:  # the tasks treat it as a plain file
        return None
    with tempfile.TemporaryDirectory() as directory, suppress(duckdb.Error):
        for suffix in ("", ".wal"):
            with suppress(FileNotFoundError):
                shutil.copyfile(f"{file}{suffix}", f"{directory}/copy{suffix}")
        with duckdb.connect(f"{directory}/copy", config={"threads": 1, "autoinstall_known_extensions": False}) as db:
            snapshot: Snapshot = {}
            for schema, table in db.execute("select schema_name, table_name from duckdb_tables()").fetchall():
                rows = db.execute(f"select columns(*)::varchar from {_quote(schema)}.{_quote(table)}").fetchall()
                label = table if schema == "main" else f"{schema}.{table}"
                snapshot[f"{name}:{label}"] = Contents.of("row", map(repr, rows), name)
            return snapshot
    return None


def _rows(db: sqlite3.Connection, table: str) -> Iterable[str]:
    columns = db.execute("select name, upper(type), pk from pragma_table_info(?)", [table]).fetchall()
    has_row_id = len(columns) > 1 and [type_ for _, type_, is_key in columns if is_key] == ["INTEGER"]
    selected = ", ".join(_quote(name) for name, _, is_key in columns if not (is_key and has_row_id))
    return map(repr, db.execute(f"select {selected} from {_quote(table)}"))


def _quote(identifier: str) -> str:
    return '"{}"'.format(identifier.replace('"', '""'))
