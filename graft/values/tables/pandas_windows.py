"""Windows of pandas' objects. Row labels become leading columns, unless they only number the rows."""

from __future__ import annotations

from functools import partial
from typing import Any

import numpy as np
import pandas as pd
from attrs import evolve

from graft.plan.tags import Body
from graft.values.pandas_codecs import read_payload
from graft.values.tables.columns import UNNAMED, Column, ReadWindow, Window
from graft.values.tables.numpy_windows import numpy_column
from graft.values.tables.payload import Payload
from graft.values.tables.sections import WindowReader


def open_table(body: Body, payload: Payload) -> ReadWindow:
    reader = WindowReader(payload)

    def read(rows: range, width: int) -> Window:
        reader.start(rows, width)
        value = read_payload(body, reader)
        if isinstance(value, pd.DataFrame):
            shown = [_column(_name(name, "None"), column.array) for name, column in value.iloc[:, :width].items()]
            return Window([*_labels(value.index, rows), *shown], value.shape[1] - len(shown))
        if isinstance(value, pd.Series):
            columns = [*_labels(value.index, rows), _column(_name(value.name, UNNAMED), value.array)]
        else:
            columns = _levels(value, UNNAMED) if isinstance(value, pd.Index) else [_column(UNNAMED, value)]
        return Window(columns, row_shape=() if len(columns) == 1 else None)

    return read


def _name(label: Any, default: str) -> str:
    if isinstance(label, tuple):
        return ".".join(str(part) for part in label if part != "")
    return default if label is None else str(label)


def _labels(index: Any, rows: range) -> list[Column]:
    if isinstance(index, pd.RangeIndex) and (index.name, index.start, index.step) == (None, rows.start, 1):
        return []
    return [evolve(column, is_index=True) for column in _levels(index, "index")]


def _levels(index: Any, default: str) -> list[Column]:
    if not isinstance(index, pd.MultiIndex):
        return [_column(_name(index.name, default), index.array)]
    levels = []
    for number, (name, labels, codes) in enumerate(zip(index.names, index.levels, index.codes, strict=True)):
        array = labels.array
        if isinstance(labels.dtype, np.dtype) and labels.dtype.kind in "biu":
            array = pd.array(labels.to_numpy())  # nullable, so that a missing label does not change the type
        column = _column(_name(name, f"level_{number}"), array.take(codes, allow_fill=True))
        levels.append(evolve(column, type=str(labels.dtype)))
    return levels


def _column(name: str, array: Any) -> Column:
    dtype, missing = array.dtype, np.asarray(array.isna())
    if isinstance(array, pd.arrays.ArrowExtensionArray):
        from graft.values.tables.pyarrow_windows import arrow_column

        return evolve(arrow_column(name, array.__arrow_array__()), type=str(dtype))
    if type(array) in (pd.arrays.NumpyExtensionArray, pd.arrays.SparseArray) or isinstance(dtype, np.dtype):
        return numpy_column(name, np.asarray(array), missing)
    if isinstance(array, (pd.arrays.IntegerArray, pd.arrays.FloatingArray, pd.arrays.BooleanArray)):
        values = array.to_numpy(dtype.numpy_dtype, na_value=dtype.type(0))
        return evolve(numpy_column(name, values, missing), type=str(dtype))

    def cells() -> list[Any]:
        if isinstance(dtype, pd.DatetimeTZDtype):  # the same precision in every row, so that it can be parsed
            precision = {"s": "seconds", "ms": "milliseconds", "us": "microseconds", "ns": "nanoseconds"}[dtype.unit]
            return [None if time is pd.NaT else time.isoformat(" ", precision) for time in array]
        return numpy_column(name, np.asarray(array.astype(object)), missing).cells()

    is_time = isinstance(dtype, pd.DatetimeTZDtype)
    has_text_categories = isinstance(dtype, pd.CategoricalDtype) and dtype.categories.inferred_type == "string"
    is_native = is_time or has_text_categories or isinstance(dtype, pd.StringDtype)
    return Column(name, str(dtype), cells, partial(_to_arrow, array) if is_native else None, is_time=is_time)


def _to_arrow(array: Any) -> Any:
    import pyarrow as pa

    return pa.array(array)
