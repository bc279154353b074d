"""Windows of the values that are stored as an Arrow stream: those of pyarrow and of polars."""

from __future__ import annotations

from functools import partial
from typing import Any

import pyarrow as pa

from graft.plan.tags import Body
from graft.values.tables.arrow_streams import ArrowStream
from graft.values.tables.columns import UNNAMED, Column, ReadWindow, Window, plain
from graft.values.tables.numpy_windows import numpy_column
from graft.values.tables.payload import Payload


def open_table(body: Body, payload: Payload) -> ReadWindow:
    stream, is_column = ArrowStream(payload), body["codec"].endswith(("Array", "Series"))

    def read(rows: range, width: int) -> Window:
        names = [name or UNNAMED * is_column for name in stream.schema.names]
        columns = [arrow_column(name, stream.read(index, rows)) for index, name in enumerate(names[:width])]
        return Window(columns, len(names) - len(columns), () if is_column else None)

    return read


def arrow_column(name: str, values: Any) -> Column:
    """Return a column for a chunked array."""
    types, type_ = pa.types, values.type
    is_numeric = types.is_integer(type_) or types.is_floating(type_) or types.is_decimal(type_)
    cells, arrow = partial(_cells, values), partial(_for_parquet, values)
    return Column(name, _type_name(type_), cells, arrow, is_numeric, types.is_timestamp(type_))


def _type_name(type_: Any) -> str:
    """Name a type without the details of its layout."""
    return str(type_).replace("large_", "").replace("string_view", "string").replace("binary_view", "binary")


def _cells(values: Any) -> list[Any]:
    types, type_ = pa.types, values.type
    if types.is_duration(type_) or types.is_float16(type_) or types.is_float32(type_):
        return numpy_column("", values.to_numpy(), values.is_null().to_numpy()).cells()
    if types.is_timestamp(type_) or types.is_time(type_) or types.is_date(type_):
        values = values.cast(pa.string())  # Python's types have neither nanoseconds nor all years
    cells: list[Any] = values.to_pylist()
    if types.is_decimal(type_):
        return [None if cell is None else format(cell, "f") for cell in cells]
    return list(map(plain, cells)) if type_.num_fields or isinstance(type_, pa.BaseExtensionType) else cells


def _for_parquet(values: Any) -> Any:
    """Convert the categories of polars, which are string views, to a type that the Parquet writer accepts."""
    type_ = values.type
    if not (pa.types.is_dictionary(type_) and pa.types.is_string_view(type_.value_type)):
        return values
    return values.cast(pa.dictionary(type_.index_type, pa.large_string(), type_.ordered))
