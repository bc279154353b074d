"""Codecs for polars' frames and series, in the Arrow IPC format. They do not need pyarrow."""

from __future__ import annotations

from typing import Any, BinaryIO

import polars as pl

from graft.plan.tags import Body
from graft.values.decoding import Decoder
from graft.values.encoding import Encoder
from graft.values.summaries import shape_fields


def supports(cls: type) -> bool:
    return cls in (pl.DataFrame, pl.Series)


def encode(value: Any, encoder: Encoder) -> Any:
    frame = value.to_frame() if isinstance(value, pl.Series) else value
    for name, dtype in frame.schema.items():
        if dtype == pl.Object:
            raise TypeError(f"the column `{name}` has the dtype Object")
    return encoder.opaque(f"polars.{type(value).__name__}", frame, _write, **shape_fields(*value.shape))


def _write(frame: Any, file: BinaryIO) -> None:
    frame.write_ipc_stream(file)


def decode(body: Body, decoder: Decoder) -> Any:
    with decoder.open(body) as file:
        frame = pl.read_ipc_stream(file)
    return frame.to_series() if body["codec"] == "polars.Series" else frame
