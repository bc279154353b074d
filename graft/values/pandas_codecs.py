"""Codecs for pandas' frames, series, indexes, arrays and scalars.

Each column is written as the buffers that back it. Converting to an Arrow table was rejected: it refuses duplicate
column names and mixed objects, turns lists into arrays and NaN into None, and returns read-only columns. As a result,
pyarrow is needed only for columns that it already backs.
"""

from __future__ import annotations

from typing import Any, BinaryIO, Final

import numpy as np
import pandas as pd
from pandas.api.extensions import ExtensionArray, ExtensionDtype
from pandas.tseries.frequencies import to_offset

from graft.plan.tags import Body, make_tag
from graft.values.decoding import Decoder
from graft.values.encoding import Encoder
from graft.values.registry import CodecError, codecs_of
from graft.values.sections import SectionReader, SectionWriter
from graft.values.standard_codecs import decode_zone, encode_zone
from graft.values.summaries import shape_fields

_SCALARS: Final = (pd.Timestamp, pd.Timedelta, pd.Period, pd.Interval, type(pd.NaT), type(pd.NA))
_MASKED: Final = (pd.arrays.IntegerArray, pd.arrays.FloatingArray, pd.arrays.BooleanArray)
MAX_SEPARATE_COLUMNS: Final = 50
"""Wider frames are consolidated, because pandas warns about fragmentation from 100 blocks."""


def supports(cls: type) -> bool:
    return cls in (pd.DataFrame, pd.Series, *_SCALARS) or issubclass(cls, (pd.Index, ExtensionArray, ExtensionDtype))


def encode(value: Any, encoder: Encoder) -> Any:
    if type(value) in _SCALARS:
        return make_tag(f"pandas.{type(value).__name__}", **_scalar_fields(value, encoder))
    if isinstance(value, ExtensionDtype):
        if isinstance(value, pd.CategoricalDtype) and value.categories is None:
            raise TypeError('it has no categories; use "category"')
        return make_tag("pandas.dtype", value=str(value), state=encoder.exact(pd.array([], value)))
    kind = next((cls.__name__ for cls in (pd.DataFrame, pd.Series, pd.Index) if isinstance(value, cls)), "array")

    def write(value: Any, file: BinaryIO) -> None:
        _FORMATS[kind][0](SectionWriter(file, encoder), value)

    return encoder.opaque(f"pandas.{kind}", value, write, **shape_fields(*value.shape))


def _scalar_fields(value: Any, encoder: Encoder) -> Body:
    if isinstance(value, pd.Timestamp):
        text = value.isoformat().replace("+00:00", "Z")  # the JSON form of a datetime
        return {"value": text, "type": [int(value.asm8.view(np.int64)), value.unit, encode_zone(value.tzinfo)]}
    if isinstance(value, pd.Timedelta):
        seconds = float(value.asm8 / np.timedelta64(1, "s"))
        return {"value": seconds, "type": [int(value.asm8.view(np.int64)), value.unit]}
    if isinstance(value, pd.Period):
        return {"value": str(value), "type": [value.ordinal, value.freqstr]}
    if isinstance(value, pd.Interval):
        return {"value": encoder.exact({"left": value.left, "right": value.right, "closed": value.closed})}
    return {"value": None}


def decode(body: Body, decoder: Decoder) -> Any:
    kind = body["codec"].removeprefix("pandas.")
    match kind, body.get("type"):
        case "Timestamp", [ticks, unit, zone]:
            timestamp = pd.Timestamp(np.datetime64(ticks, unit))
            return timestamp if zone is None else timestamp.tz_localize("UTC").tz_convert(decode_zone(zone))
        case "Timedelta", [ticks, unit]:
            return pd.Timedelta(np.timedelta64(ticks, unit))
        case "Period", [ordinal, frequency]:
            return pd.Period(ordinal=ordinal, freq=frequency)
        case "dtype", _:
            return decoder.decode(body["state"]).dtype
        case "Interval", _:
            return pd.Interval(**decoder.decode(body["value"]))
        case (("NaTType" | "NAType"), _):
            return pd.NaT if kind == "NaTType" else pd.NA
    with decoder.open(body) as file:
        return read_payload(body, SectionReader(file, decoder))


def read_payload(body: Body, reader: SectionReader) -> Any:
    """Read a frame, a series, an index or an array."""
    return _FORMATS[body["codec"].removeprefix("pandas.")][1](reader)


def _write_frame(writer: SectionWriter, frame: Any) -> None:
    _write_index(writer, frame.columns)
    for name, column in frame.items():
        try:
            _write_column(writer, column)
        except CodecError as error:
            error.path = f"[{name!r}]{error.path}"
            raise
    _write_labels(writer, frame)


def _read_frame(reader: SectionReader) -> Any:
    names = reader.shared(_read_index)
    columns = {position: _as_series(_read_column(reader)) for position in range(len(names))}
    index = _read_index(reader)
    frame = pd.DataFrame(columns, index=pd.RangeIndex(len(index)), copy=False)
    frame.columns = names
    return _set_labels(reader, frame.copy() if len(names) > MAX_SEPARATE_COLUMNS else frame, index)


def _write_series(writer: SectionWriter, series: Any) -> None:
    _write_column(writer, series)
    writer.header(series.name)
    _write_labels(writer, series)


def _read_series(reader: SectionReader) -> Any:
    series = _as_series(_read_column(reader))
    (series.name,) = reader.header()
    return _set_labels(reader, series, _read_index(reader))


def _as_series(array: Any) -> Any:
    return pd.Series(array, dtype=array.dtype, copy=False)  # without `dtype`, pandas infers one for objects


def _write_labels(writer: SectionWriter, value: Any) -> None:
    _write_index(writer, value.index)
    writer.header(value.attrs, value.flags.allows_duplicate_labels)


def _set_labels(reader: SectionReader, value: Any, index: Any) -> Any:
    value.index = index
    value.attrs, value.flags.allows_duplicate_labels = reader.header()
    return value


def _write_index(writer: SectionWriter, index: Any) -> None:
    if isinstance(index, pd.RangeIndex):
        writer.header("range", index.name, [index.start, index.stop, index.step])
    elif isinstance(index, pd.MultiIndex):
        writer.header("multi", list(index.names), None)
        for level, codes in zip(index.levels, index.codes, strict=True):
            _write_index(writer, level)
            writer.array(codes)
    else:
        frequency = index.freq if isinstance(index, (pd.DatetimeIndex, pd.TimedeltaIndex)) else None
        writer.header("flat", index.name, None if frequency is None else _frequency_name(frequency))
        _write_column(writer, index)


def _frequency_name(frequency: Any) -> Any:
    if frequency.freqstr.startswith("<") or to_offset(frequency.freqstr) != frequency:
        raise TypeError(f"its index has the custom frequency {frequency!r}; set `index.freq = None`")
    return frequency.freqstr


def _read_index(reader: SectionReader) -> Any:
    kind, name, detail = reader.header()
    if kind == "range":
        return reader.select(pd.RangeIndex(*detail, name=name))
    if kind == "multi":
        levels, codes = zip(*[(reader.shared(_read_index), reader.array()) for _ in name], strict=True)
        return pd.MultiIndex(levels, codes, names=name, verify_integrity=False)
    array = _read_column(reader)
    index = pd.Index(array, dtype=array.dtype, name=name, copy=False, tupleize_cols=False)
    return index if detail is None else type(index)(index, freq=detail)


def _write_column(writer: SectionWriter, column: Any) -> None:
    """Write the values of a series, an index or an extension array."""
    dtype, array = column.dtype, getattr(column, "array", column)
    if isinstance(dtype, np.dtype) or type(array) is pd.arrays.NumpyExtensionArray:
        writer.header("numpy")
        writer.array(np.asarray(array))
    elif type(array) in _MASKED:
        writer.header("masked", dtype.name)
        writer.array(array.to_numpy(dtype.numpy_dtype, na_value=dtype.type(0)))
        writer.array(array.isna())
    elif isinstance(dtype, pd.CategoricalDtype):
        writer.header("categorical", dtype.ordered)
        writer.array(array.codes)
        _write_index(writer, dtype.categories)
    elif isinstance(dtype, pd.DatetimeTZDtype):
        writer.header("zoned", encode_zone(dtype.tz))
        writer.array(np.asarray(array.tz_convert(None)))
    elif isinstance(dtype, pd.PeriodDtype):
        writer.header("period", dtype.name)
        writer.array(array.asi8)
    elif isinstance(dtype, pd.IntervalDtype):
        writer.header("interval", array.closed)
        _write_index(writer, array.left)
        _write_index(writer, array.right)
    elif isinstance(dtype, pd.SparseDtype):
        writer.header("sparse", dtype.fill_value, array.kind)
        writer.array(array.to_dense())
    elif isinstance(dtype, pd.StringDtype):
        writer.header("string", dtype.storage, dtype.na_value is pd.NA)
        if dtype.storage == "python":
            writer.array(array.to_numpy(object, na_value=None))
        else:
            codecs_of("pyarrow").write_column(array.__arrow_array__(), writer.file)
    elif isinstance(dtype, pd.ArrowDtype):
        writer.header("arrow")
        codecs_of("pyarrow").write_column(array.__arrow_array__(), writer.file)
    else:
        raise TypeError(f"the dtype {dtype} is not supported")


def _read_column(reader: SectionReader) -> Any:
    match reader.header():
        case ["numpy"]:
            return reader.array()
        case ["masked", name]:
            return pd.api.types.pandas_dtype(name).construct_array_type()(reader.array(), reader.array())
        case ["categorical", ordered]:
            return pd.Categorical.from_codes(reader.array(), reader.shared(_read_index), ordered)
        case ["zoned", zone]:
            return pd.array(reader.array(), copy=False).tz_localize("UTC").tz_convert(decode_zone(zone))
        case ["period", name]:
            return pd.arrays.PeriodArray(reader.array(), dtype=pd.api.types.pandas_dtype(name))
        case ["interval", closed]:
            return pd.arrays.IntervalArray.from_arrays(_read_index(reader), _read_index(reader), closed, copy=True)
        case ["sparse", fill_value, kind]:
            dense = reader.array()
            return pd.arrays.SparseArray(dense, kind=kind, dtype=pd.SparseDtype(dense.dtype, fill_value))
        case ["string", storage, uses_na]:
            values = reader.array() if storage == "python" else reader.arrow_column()
            dtype = pd.StringDtype(storage) if uses_na else pd.StringDtype(storage, na_value=np.nan)
            return pd.array(values, dtype) if storage == "python" else dtype.__from_arrow__(values)
        case ["arrow"]:
            return pd.arrays.ArrowExtensionArray(reader.arrow_column())
        case header:
            raise ValueError(f"unknown column format {header}")


def _read_array(reader: SectionReader) -> Any:
    array = _read_column(reader)
    return pd.array(array, dtype=array.dtype, copy=False)


_FORMATS: Final[dict[str, tuple[Any, Any]]] = {
    "DataFrame": (_write_frame, _read_frame),
    "Series": (_write_series, _read_series),
    "Index": (_write_index, _read_index),
    "array": (_write_column, _read_array),
}
