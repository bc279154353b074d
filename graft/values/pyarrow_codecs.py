"""Codecs for Arrow's tables, record batches, arrays and scalars, in the IPC stream format."""

from __future__ import annotations

from typing import Any, BinaryIO

import pyarrow as pa

from graft.plan.tags import Body
from graft.values.decoding import Decoder
from graft.values.encoding import Encoder
from graft.values.summaries import shape_fields


def supports(cls: type) -> bool:
    return issubclass(cls, (pa.Table, pa.RecordBatch, pa.ChunkedArray, pa.Array, pa.Scalar))


def encode(value: Any, encoder: Encoder) -> Any:
    if isinstance(value, pa.Scalar):
        return encoder.opaque("pyarrow.Scalar", pa.repeat(value, 1), write_column)
    if isinstance(value, (pa.Table, pa.RecordBatch)):
        return encoder.opaque(f"pyarrow.{type(value).__name__}", value, _write_table, **shape_fields(*value.shape))
    codec = "pyarrow.Array" if isinstance(value, pa.Array) else "pyarrow.ChunkedArray"
    return encoder.opaque(codec, value, write_column, **shape_fields(len(value)))


def decode(body: Body, decoder: Decoder) -> Any:
    with decoder.open(body) as file:
        if body["codec"] == "pyarrow.Table":
            return pa.ipc.open_stream(file).read_all()
        if body["codec"] == "pyarrow.ChunkedArray":
            return read_column(file)
        batch = pa.ipc.open_stream(file).read_next_batch()
    if body["codec"] == "pyarrow.RecordBatch":
        return batch
    return batch.column(0)[0] if body["codec"] == "pyarrow.Scalar" else batch.column(0)


def _write_table(table: Any, file: BinaryIO) -> None:
    with pa.ipc.new_stream(file, table.schema) as writer:
        writer.write(table)


def write_column(column: Any, file: BinaryIO) -> None:
    """Write an array or a chunked array, and leave the file open."""
    _write_table((pa.record_batch if isinstance(column, pa.Array) else pa.table)([column], names=[""]), file)


def read_column(file: BinaryIO) -> Any:
    """Read a chunked array, and leave the file positioned after it."""
    return pa.ipc.open_stream(file).read_all().column(0)
