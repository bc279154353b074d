"""The preview of a stored table, and its conversion to CSV, JSON and Parquet."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from itertools import count, islice
from typing import Any, BinaryIO, Final

import msgspec

from graft.plan.tags import Body
from graft.values.tables.columns import Column, ReadWindow, Window, as_json, as_text
from graft.values.tables.payload import BudgetExceeded, Payload
from graft.values.tables.protocol import (
    INSTALL_HINT,
    MAX_COLUMNS,
    PREVIEW_COLUMNS,
    PREVIEW_READ_BYTES,
    PREVIEW_ROWS,
    ConversionError,
    FileFormat,
    Job,
    PreviewColumn,
    TablePreview,
    payload_size,
    shorten,
)

WINDOW_BYTES: Final = 16 << 20  # stored bytes, on average
MAX_WINDOW_ROWS: Final = 250_000
TEXT_WINDOW_CELLS: Final = 500_000  # each becomes a Python object
MIN_TEXT_WINDOW_ROWS: Final = 64
TOO_WIDE: Final = f"a download can have at most {MAX_COLUMNS:,} columns"

_FORMULA: Final = re.compile(r"[\t\r\n]|[\s\ufeff\x00]*[=+\-@＝＋－＠]")
_NUMBER: Final = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?")
_ZERO_FRACTION: Final = re.compile(r"\.0+(?![0-9])")
_BARE_TYPES: Final = frozenset({int, float, bool})


def convert(job: Job, fetch: Callable[[int, int], bytes], file: BinaryIO) -> None:
    """Write the output of a job. `fetch` returns a range of its payload. Raises ConversionError."""
    budget = PREVIEW_READ_BYTES if job.output == "preview" else math.inf
    write = {"preview": _write_preview, "csv": _write_csv, "json": _write_json, "parquet": _write_parquet}[job.output]
    try:
        write(job.body, Payload(fetch, payload_size(job.body), budget), file)
    except ConversionError:
        raise
    except ImportError as error:
        library = (error.name or "pyarrow").partition(".")[0]
        raise ConversionError(f"this needs a recent version of {library}", hint=INSTALL_HINT) from None
    except Exception as error:
        raise ConversionError(f"this {job.body['codec']} cannot be converted: {str(error)[:300]}") from error


def _open_table(body: Body, payload: Payload) -> ReadWindow:
    library = body["codec"].partition(".")[0]
    if library == "polars":
        is_readable = find_spec("pyarrow") and find_spec("numpy")
        library = "pyarrow" if is_readable or payload.size > PREVIEW_READ_BYTES or not find_spec("polars") else library
    read: ReadWindow = import_module(f"graft.values.tables.{library}_windows").open_table(body, payload)
    return read


def _length(body: Body) -> int:
    return int(body.get("length", 1))  # an array without dimensions has one value


def _rows_in(body: Body, size: int) -> int:
    """Return the number of average rows that have `size` bytes, but at least 1."""
    return max(1, size * _length(body) // payload_size(body))


def _write_preview(body: Body, payload: Payload, file: BinaryIO) -> None:
    formats: tuple[FileFormat, ...] = ("csv", "parquet") if find_spec("pyarrow") else ("csv",)
    note = "" if "parquet" in formats else f"for Parquet, {INSTALL_HINT}"
    rows = min(PREVIEW_ROWS, _length(body))
    if not body["codec"].startswith("numpy."):  # the size of an array's row is mostly in omitted columns
        rows = min(rows, _rows_in(body, WINDOW_BYTES))
    try:
        window = _open_table(body, payload)(range(rows), PREVIEW_COLUMNS)
    except BudgetExceeded as error:
        file.write(msgspec.json.encode(TablePreview(formats=formats, note=f"no preview, because {error.message}")))
        return
    if window.omitted + PREVIEW_COLUMNS > MAX_COLUMNS:
        formats, note = (), TOO_WIDE
    columns = tuple(
        PreviewColumn(shorten(column.name), shorten(column.type), column.is_numeric, column.is_index)
        for column in window.columns
    )
    cells = tuple(zip(*map(_preview_cells, window.columns), strict=True))
    file.write(msgspec.json.encode(TablePreview(columns, cells, window.omitted, formats, note)))


def _preview_cells(column: Column) -> list[str | None]:
    texts = [None if cell is None else shorten(as_text(cell)) for cell in column.cells()]
    if column.is_time and all(_ZERO_FRACTION.search(text) for text in texts if text):
        return [text and _ZERO_FRACTION.sub("", text) for text in texts]
    return texts


def _windows(body: Body, read: ReadWindow, *, as_objects: bool) -> Iterator[tuple[range, Window]]:
    """Yield all the rows of a table, in at least one window."""
    empty, length = read(range(0), MAX_COLUMNS), _length(body)
    if empty.omitted:
        raise ConversionError(TOO_WIDE)
    step = min(MAX_WINDOW_ROWS, _rows_in(body, WINDOW_BYTES))
    if as_objects:
        step = min(step, max(MIN_TEXT_WINDOW_ROWS, TEXT_WINDOW_CELLS // max(1, len(empty.columns))))
    for start in range(0, max(1, length), step):
        rows = range(start, min(start + step, length))
        yield rows, read(rows, MAX_COLUMNS)


def _unique_names(columns: Sequence[Column]) -> list[str]:
    """Return the names of the columns, with a suffix such as `.1` on each repeated one."""
    taken, names = {column.name for column in columns}, dict[str, None]()
    for column in columns:
        name, numbers = column.name, count(1)
        while name in names or (name != column.name and name in taken):
            name = f"{column.name}.{next(numbers)}"
        names[name] = None
    return list(names)


def csv_field(cell: Any) -> str:
    """Return a cell as a field of a CSV file. Text that a spreadsheet would evaluate gets a leading apostrophe."""
    if cell is None or type(cell) in _BARE_TYPES:
        return "" if cell is None else str(cell)
    text = cell if type(cell) is str else as_text(cell)
    prefix = "'" if _FORMULA.match(text) and not _NUMBER.fullmatch(text) else ""
    return '"' + prefix + text.replace('"', '""') + '"'


def _write_csv(body: Body, payload: Payload, file: BinaryIO) -> None:
    for rows, window in _windows(body, _open_table(body, payload), as_objects=True):
        fields = [list(map(csv_field, column.cells())) for column in window.columns]
        lines = list(map(",".join, zip(*fields, strict=True)))
        if rows.start == 0:
            lines.insert(0, ",".join(csv_field(column.name) for column in window.columns))
        file.write("".join([(line or '""') + "\r\n" for line in lines]).encode())  # readers skip a blank line


def _write_json(body: Body, payload: Payload, file: BinaryIO) -> None:
    """Write a list of records, or the nested lists of an array."""
    for rows, window in _windows(body, _open_table(body, payload), as_objects=True):
        cells = [list(map(as_json, column.cells())) for column in window.columns]
        names, shape = _unique_names(window.columns), window.row_shape
        items = [
            dict(zip(names, row, strict=True)) if shape is None else _nest(iter(row), shape)
            for row in (zip(*cells, strict=True) if cells else [()] * len(rows))
        ]
        file.write((b"," if rows.start else b"[") + msgspec.json.encode(items)[1:-1])
    file.write(b"]")


def _nest(cells: Iterator[Any], shape: tuple[int, ...]) -> Any:
    if len(shape) > 1:
        return [_nest(cells, shape[1:]) for _ in range(shape[0])]
    return list(islice(cells, shape[0])) if shape else next(cells)


def _write_parquet(body: Body, payload: Payload, file: BinaryIO) -> None:
    import pyarrow as pa
    import pyarrow.parquet as pq

    read = _open_table(body, payload)
    columns = read(range(0), MAX_COLUMNS).columns
    untyped = [index for index, column in enumerate(columns) if column.arrow is None]
    windows = partial(_windows, body, read, as_objects=bool(untyped))
    types = _infer_types(untyped, (window for _, window in windows())) if untyped else {}

    def to_arrow(index: int, column: Column) -> Any:
        if column.arrow is not None:
            return column.arrow()
        if index in types:
            return pa.array(column.cells(), types[index])
        return pa.array([None if cell is None else as_text(cell) for cell in column.cells()], pa.large_string())

    writer, names = None, _unique_names(columns)
    for _, window in windows():
        table = pa.table([to_arrow(index, column) for index, column in enumerate(window.columns)], names)
        writer = writer or pq.ParquetWriter(file, table.schema)
        writer.write_table(table)
    assert writer is not None
    writer.close()  # not after an error, since a footer would make the file look complete


def _infer_types(indexes: Sequence[int], windows: Iterable[Window]) -> dict[int, Any]:
    """Return the Arrow type of each of these columns that has one: a type that preserves all of its cells."""
    import pyarrow as pa
    import pyarrow.parquet as pq

    schemas = dict.fromkeys(indexes, pa.schema([("cells", pa.null())]))
    for window in windows:
        for index in list(schemas):
            cells, schema = window.columns[index].cells(), schemas.pop(index)
            with suppress(pa.ArrowException, ValueError, TypeError, OverflowError):
                array = pa.array(cells)
                if array.to_pylist() == cells:
                    inferred = pa.schema([("cells", array.type)])
                    pq.write_table(inferred.empty_table(), pa.BufferOutputStream())  # it rejects an empty struct
                    schemas[index] = pa.unify_schemas([schema, inferred], promote_options="permissive")
    return {index: schema.field(0).type for index, schema in schemas.items()}
