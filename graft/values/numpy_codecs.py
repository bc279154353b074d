"""Codecs for numpy's arrays and scalars."""

from __future__ import annotations

from typing import Any, BinaryIO

import numpy as np

from graft.plan.tags import Body, make_tag, wrap
from graft.values.decoding import Decoder
from graft.values.encoding import Encoder
from graft.values.sections import SectionReader, SectionWriter


def supports(cls: type) -> bool:
    return cls in (np.ndarray, np.recarray, np.ma.MaskedArray) or issubclass(cls, (np.generic, np.dtype))


def encode(value: Any, encoder: Encoder) -> Any:
    if isinstance(value, np.dtype):
        empty = np.empty(0, value)
        if empty.dtype != value:
            raise TypeError("no array has exactly this dtype")
        return make_tag("numpy.dtype", value=str(value), state=encoder.exact(empty))
    is_scalar = isinstance(value, np.generic)
    if is_scalar and (fields := _scalar_fields(value)):
        return make_tag("numpy.scalar", type="U" if value.dtype.kind == "U" else value.dtype.name, **fields)

    def write(array: Any, file: BinaryIO) -> None:
        writer = SectionWriter(file, encoder)
        writer.array(np.asarray(array))
        if isinstance(array, np.ma.MaskedArray):
            writer.array(np.ma.getmaskarray(array))
            writer.header(array.fill_value, array.hardmask)

    codec = "numpy.generic" if is_scalar else f"numpy.{type(value).__name__}"
    length = {"length": len(value)} if value.ndim else {}
    return encoder.opaque(codec, value, write, summary=f"{value.dtype.name}, shape {value.shape}", **length)


def _scalar_fields(value: Any) -> Body | None:
    """Return the view and the state of a scalar, or None if JSON has nothing like it."""
    kind = value.dtype.kind
    if kind == "U":
        return {"value": str.__str__(value)}
    if kind in "biu":
        return {"value": value.item()}
    if kind == "f" and value.itemsize <= 8:
        shortest = float(str(value))  # in numpy, `float32(0.1) == 0.1`
        return {"value": wrap(shortest if type(value)(shortest) == value else float(value))}
    if kind not in "mM":
        return None
    ticks = {"state": int(value.view(np.int64))}
    if np.isnat(value):
        return ticks | {"value": None}
    if kind == "M":
        is_day = np.datetime_data(value.dtype)[0] in "YMWD"
        seconds = value.astype("datetime64[s]")  # equal times need equal views, whatever their units
        return ticks | {"value": str(seconds if seconds == value and not is_day else value)}
    if np.datetime_data(value.dtype)[0] in ("Y", "M", "generic"):
        return None
    return ticks | {"value": float(value / np.timedelta64(1, "s"))}


def decode(body: Body, decoder: Decoder) -> Any:
    if body["codec"] == "numpy.dtype":
        return decoder.decode(body["state"]).dtype
    if body["codec"] == "numpy.scalar":
        dtype = np.dtype(body["type"])
        return np.int64(body["state"]).view(dtype) if "state" in body else dtype.type(decoder.decode(body["value"]))
    with decoder.open(body) as file:
        reader = SectionReader(file, decoder)
        array = reader.array()
        if body["codec"] == "numpy.MaskedArray":
            mask, (fill_value, hard_mask) = reader.array(), reader.header()
            return np.ma.MaskedArray(array, mask, fill_value=fill_value, hard_mask=hard_mask)
    if body["codec"] == "numpy.recarray":
        return array.view(np.recarray)
    return array[()] if body["codec"] == "numpy.generic" else array
