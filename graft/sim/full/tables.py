"""Readers of the tables in SQLite and DuckDB databases, and in Parquet and CSV files."""

from __future__ import annotations

import csv
import io
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from attrs import Factory, frozen

SQLITE_HEADER: Final = b"SQLite format 3\0"
SHADOW_TABLES: Final = ("data", "idx", "content", "docsize", "config", "segments", "segdir", "stat", "node", "parent")
DELIMITERS: Final = {".csv": ",", ".tsv": "\t"}
MAX_TEXT_BYTES: Final = 16 << 20  # a larger file has an unknown format


@frozen
class Table:
    """Rows, and the names of their columns.

    Attributes:
        generated: The column whose values the database has chosen, or "".
        references: The table whose generated column each foreign key holds, by column.
    """

    columns: Sequence[str]
    rows: Sequence[Sequence[Any]]
    generated: str = ""
    references: dict[str, str] = Factory(dict)

    def records(self) -> list[dict[str, Any]]:
        return [dict(zip(self.columns, row, strict=False)) for row in self.rows]


def read_tables(file: Path, name: str) -> dict[str, Table] | None:
    """Return a file's tables by names such as `out.csv` and `shop.db:sales`, or None if it has no such format."""
    with file.open("rb") as stream:
        header = stream.read(len(SQLITE_HEADER))
    with suppress(Exception):  # the library is missing, or the file is damaged
        if header == SQLITE_HEADER:
            return _read_sqlite(file, name)
        if header[8:12] == b"DUCK":
            return _read_duckdb(file, name)
        if header.startswith(b"PAR1"):
            return {name: _read_parquet(file)}
        if file.suffix in DELIMITERS and file.stat().st_size <= MAX_TEXT_BYTES:
            text = io.StringIO(file.read_bytes().decode("utf-8-sig"), newline="")
            rows = list(filter(None, csv.reader(text, delimiter=DELIMITERS[file.suffix])))
            return {name: Table(rows[0], rows[1:])} if rows else None
    return None


@contextmanager
def _copy(file: Path, *suffixes: str) -> Iterator[str]:
    """Provide a copy of a database with its committed rows, because a task may hold a lock."""
    with tempfile.TemporaryDirectory() as directory:
        for suffix in ("", *suffixes):
            with suppress(FileNotFoundError):
                shutil.copyfile(f"{file}{suffix}", f"{directory}/copy{suffix}")
        yield f"{directory}/copy"


def _read_sqlite(file: Path, name: str) -> dict[str, Table]:
    import sqlite3

    with _copy(file, "-wal", "-journal") as copy, closing(sqlite3.Connection(copy)) as db:
        query = "select name, rootpage from sqlite_master where type = 'table' and name not glob 'sqlite_*'"
        pages, tables = dict(db.execute(query)), {}
        shadows = {f"{table}_{suffix}" for table, page in pages.items() if not page for suffix in SHADOW_TABLES}
        for table in sorted(pages.keys() - shadows):
            columns = db.execute("select name, upper(type), pk from pragma_table_info(?)", [table]).fetchall()
            keys = [(column, type_) for column, type_, is_key in columns if is_key]
            has_row_id = len(columns) > 1 and [type_ for _, type_ in keys] == ["INTEGER"]
            names = [column for column, _, _ in columns]
            rows = db.execute(f"select {', '.join(map(_quote, names))} from {_quote(table)}").fetchall()
            foreign = db.execute('select "from", "table" from pragma_foreign_key_list(?)', [table])
            references = {column: f"{name}:{parent}" for column, parent in foreign}
            tables[f"{name}:{table}"] = Table(names, rows, keys[0][0] if has_row_id else "", references)
        return tables


def _read_duckdb(file: Path, name: str) -> dict[str, Table]:
    import duckdb

    config: Any = {"threads": 1, "autoinstall_known_extensions": False}
    with _copy(file, ".wal") as copy, duckdb.connect(copy, config=config) as db:
        tables = {}
        for schema, table, oid in db.execute(
            "select schema_name, table_name, table_oid from duckdb_tables()"
        ).fetchall():
            query = f"select column_name, data_type, column_default from duckdb_columns() where table_oid = {oid:d}"
            columns = db.execute(query).fetchall()
            # Python would need further packages for some types.
            selected = (_quote(column) + ("::varchar" if "TIME" in type_ else "") for column, type_, _ in columns)
            rows = db.execute(f"select {', '.join(selected)} from {_quote(schema)}.{_quote(table)}").fetchall()
            generated = next((column for column, _, default in columns if "nextval(" in (default or "")), "")
            label = table if schema == "main" else f"{schema}.{table}"
            tables[f"{name}:{label}"] = Table([column for column, _, _ in columns], rows, generated)
        return tables


def _read_parquet(file: Path) -> Table:
    try:
        import pyarrow.parquet
    except ImportError:
        import polars

        frame = polars.read_parquet(file)
        return Table(frame.columns, frame.rows())
    with pyarrow.parquet.ParquetFile(file) as parquet:
        table = parquet.read()
    names = [name for name in table.column_names if not name.startswith("__index_level_")]  # the row labels of pandas
    return Table(names, list(zip(*(table[name].to_pylist() for name in names), strict=True)))


def _quote(identifier: str) -> str:
    return '"{}"'.format(identifier.replace('"', '""'))
