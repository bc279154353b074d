"""The messages between the converter process and its parent, and the limits of a preview.

Each message is a `HEADER` and a payload. The parent sends a `JOB`. The converter responds with `OUTPUT` messages, and
then `DONE` or `FAILED`. In between it sends `READ` messages, and the parent responds to each with `CONTENT`.
"""

from __future__ import annotations

import struct
from typing import Any, Final, Literal

from attrs import frozen

from graft.errors import GraftError
from graft.plan.tags import Body
from graft.utilities.safe_text import one_line

HEADER: Final = struct.Struct("<BI")  # the kind of message, and the size of its payload
RANGE: Final = struct.Struct("<QI")  # the payload of `READ`: an offset and a size
JOB, READ, CONTENT, OUTPUT, DONE, FAILED = range(6)
CHUNK_BYTES: Final = 1 << 20  # the largest range or output message

PREVIEW_ROWS: Final = 50
PREVIEW_COLUMNS: Final = 100
PREVIEW_CELL_CHARS: Final = 200
PREVIEW_READ_BYTES: Final = 64 << 20
MAX_COLUMNS: Final = 20_000  # of a download
INSTALL_HINT: Final = "install `graft-flow[previews]` where the web UI is served"

TABLE_CODECS: Final = frozenset(
    {
        *("numpy.ndarray", "numpy.recarray", "numpy.MaskedArray"),
        *("pandas.DataFrame", "pandas.Series", "pandas.Index", "pandas.array"),
        *("polars.DataFrame", "polars.Series"),
        *("pyarrow.Table", "pyarrow.RecordBatch", "pyarrow.Array", "pyarrow.ChunkedArray"),
    }
)

FileFormat = Literal["csv", "parquet"]
Output = Literal["preview", "json", "csv", "parquet"]


class ConversionError(GraftError):
    """A stored table cannot be previewed or converted."""


@frozen
class Job:
    """A request to convert the value of a tag."""

    body: dict[str, Any]
    output: Output


@frozen
class PreviewColumn:
    """A column of a preview.

    Attributes:
        type: Its type as the value's library names it, or "" in a CSV file.
        is_index: True for the row labels of a pandas object.
    """

    name: str
    type: str
    is_numeric: bool
    is_index: bool = False


@frozen
class TablePreview:
    """The first rows and columns of a table.

    Attributes:
        rows: The cells as text, which is shortened if it is long. A missing value is null.
        omitted_columns: The number of columns after `columns`.
        formats: The formats to which this server can convert the table.
        note: The reason why rows or formats are missing, or "".
    """

    columns: tuple[PreviewColumn, ...] = ()
    rows: tuple[tuple[str | None, ...], ...] = ()
    omitted_columns: int = 0
    formats: tuple[FileFormat, ...] = ()
    note: str = ""


def payload_size(body: Body) -> int:
    """Return the size of a tag's payload in bytes."""
    return int(body["blob"]["size"]) if "blob" in body else len(body["data"].rstrip("=")) * 3 // 4


def shorten(text: str) -> str:
    """Return the text to show in a cell of a preview."""
    return one_line(text[:PREVIEW_CELL_CHARS]) + "…" * (len(text) > PREVIEW_CELL_CHARS)
