"""Windows of numpy's arrays. The first dimension gives the rows, and the others or the fields give the columns."""

from __future__ import annotations

import math
from decimal import Decimal
from functools import partial
from itertools import islice, product
from typing import Any, Final

import numpy as np

from graft.plan.tags import Body
from graft.values.tables.columns import UNNAMED, Column, ReadWindow, Window, plain
from graft.values.tables.payload import Payload
from graft.values.tables.sections import WindowReader

_UNIT_SECONDS: Final = {"W": (604_800, 0), "D": (86_400, 0), "h": (3600, 0), "m": (60, 0)} | {
    unit: (1, -3 * power) for power, unit in enumerate(("s", "ms", "us", "ns", "ps", "fs", "as"))
}  # a factor and a power of ten
_ARROW_UNITS: Final = (("s", 1), ("ms", 1), ("us", 1), ("ns", 1))


def open_table(body: Body, payload: Payload) -> ReadWindow:
    reader = WindowReader(payload)

    def read(rows: range, width: int) -> Window:
        reader.start(rows, width)
        array, shape = reader.array(), reader.shape[1:]
        mask = reader.array() if body["codec"] == "numpy.MaskedArray" else None
        keys: dict[str, Any] = {UNNAMED: ...}
        if shape:
            positions = islice(product(*(range(min(size, width)) for size in shape)), width)
            keys = {",".join(map(str, position)): np.s_[:, index] for index, position in enumerate(positions)}
        elif array.dtype.names:
            keys = {name: name for name in array.dtype.names[:width]}
        columns = [numpy_column(name, array[key], None if mask is None else mask[key]) for name, key in keys.items()]
        if array.dtype.names and not shape:
            return Window(columns, len(array.dtype.names) - len(columns))
        return Window(columns, math.prod(shape) - len(columns), shape)

    return read


def numpy_column(name: str, values: Any, missing: Any = None) -> Column:
    """Return a column for an array. `missing` is a mask of the same shape, or None."""
    dtype, is_flat = values.dtype, values.ndim == 1 and not values.dtype.names
    if not is_flat:
        masked = values if missing is None else np.ma.MaskedArray(values, missing)
        return Column(name, str(dtype), partial(plain, masked))
    is_numeric = dtype.kind in "iuf" and dtype.itemsize <= 8
    is_native = is_numeric or dtype.kind == "b" or dtype == "datetime64[D]"
    if dtype.kind in "mM":
        missing = np.isnat(values) if missing is None else missing | np.isnat(values)
        is_native |= np.datetime_data(dtype) in _ARROW_UNITS
    arrow = partial(_to_arrow, values, missing) if is_native else None
    return Column(name, str(dtype), partial(_cells, values, missing), arrow, is_numeric, dtype.kind == "M")


def _cells(values: Any, missing: Any) -> list[Any]:
    kind, cells = values.dtype.kind, list[Any]()
    if kind == "M":
        cells = [text.replace("T", " ") for text in np.datetime_as_string(values).tolist()]
    elif kind == "m":
        cells = list(map(_duration, values))
    elif kind == "f" and values.itemsize < 8:
        cells = list(map(float, values.astype(str).tolist()))  # the shortest digits, as numpy prints them
    else:
        cells = values.tolist() if kind in "biuf" and values.itemsize <= 8 else plain(values)
    for index in () if missing is None else np.flatnonzero(missing).tolist():
        cells[index] = None
    return cells


def _duration(value: Any) -> str:
    """Return a duration as exact seconds, unless its unit has no fixed length."""
    unit, multiple = np.datetime_data(value.dtype)
    if unit not in _UNIT_SECONDS:
        return str(value)
    factor, exponent = _UNIT_SECONDS[unit]
    seconds = format(Decimal(f"{int(value.astype('int64')) * multiple * factor}e{exponent}"), "f")
    return (seconds.rstrip("0").rstrip(".") if exponent else seconds) + "s"


def _to_arrow(values: Any, missing: Any) -> Any:
    import pyarrow as pa

    mask = None if missing is None else np.ascontiguousarray(missing)
    return pa.array(np.ascontiguousarray(values, values.dtype.newbyteorder("=")), mask=mask)
