"""Windows of polars' frames on a server without pyarrow. polars reads a whole stream, so only a small one works."""

from __future__ import annotations

import io
from functools import partial
from typing import Any

import polars as pl

from graft.plan.tags import Body
from graft.values.tables.columns import UNNAMED, Column, ReadWindow, Window, plain
from graft.values.tables.payload import Payload


def open_table(body: Body, payload: Payload) -> ReadWindow:
    frame = pl.read_ipc_stream(io.BytesIO(payload.read_at(0, payload.size)))
    is_column = body["codec"] == "polars.Series"

    def read(rows: range, width: int) -> Window:
        columns = [
            Column(
                part.name or UNNAMED * is_column, str(part.dtype), partial(_cells, part), None, part.dtype.is_numeric()
            )
            for part in frame.slice(rows.start, len(rows)).get_columns()[:width]
        ]
        return Window(columns, frame.width - len(columns), () if is_column else None)

    return read


def _cells(series: Any) -> list[Any]:
    if series.dtype.is_temporal():  # Python's types have no nanoseconds
        series = series.dt.to_string()
    return list(map(plain, series.to_list()))
