"""The columns of a window, independent of the library that stored them, and the forms of their cells."""

from __future__ import annotations

import base64
import json
import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from attrs import frozen

UNNAMED: Final = "value"
_SCALARS: Final = frozenset({str, int, float, bool, type(None)})


@frozen
class Column:
    """Some rows of a column.

    Attributes:
        cells: Returns the values, in the form that `plain` gives them. A missing one is None.
        arrow: Returns an Arrow array whose type is the same in every window. None if the type depends on the cells.
    """

    name: str
    type: str
    cells: Callable[[], list[Any]]
    arrow: Callable[[], Any] | None = None
    is_numeric: bool = False
    is_time: bool = False
    is_index: bool = False


@frozen
class Window:
    """Some rows of a table.

    Attributes:
        omitted: The number of columns after `columns`.
        row_shape: The dimensions of each row of an array, or None if the rows are records.
    """

    columns: Sequence[Column]
    omitted: int = 0
    row_shape: tuple[int, ...] | None = None


ReadWindow = Callable[[range, int], Window]
"""A function that reads some rows, and up to a number of columns. It is fastest for consecutive windows."""


def plain(value: Any) -> Any:
    """Convert containers to lists and to dicts with string keys, and numpy's values to Python's."""
    cls = type(value)
    if cls in _SCALARS:
        return value
    if isinstance(value, dict):
        table = {as_text(plain(key)): plain(item) for key, item in value.items()}
        return table if len(table) == len(value) else plain(list(value.items()))
    if isinstance(value, (list, tuple, set, frozenset, deque)):
        return list(map(plain, value))
    if cls.__module__.startswith("numpy") and hasattr(value, "tolist"):
        converted = (value.astype(str) if value.dtype.kind in "mM" else value).tolist()
        return str(value) if type(converted) is cls else plain(converted)  # Python has no long double
    return None if cls.__name__ in ("NAType", "NaTType") else value


def as_text(cell: Any) -> str:
    """Return the text of a cell: JSON for a container, and base64 for bytes."""
    if isinstance(cell, (list, dict)):
        return json.dumps(as_json(cell), ensure_ascii=False)
    return base64.b64encode(cell).decode() if isinstance(cell, (bytes, bytearray)) else str(cell)


def as_json(cell: Any) -> Any:
    """Return the JSON form of a cell. As in any displayed result, NaN and infinity are strings."""
    cls = type(cell)
    if cls in _SCALARS:
        return json.dumps(cell) if cls is float and not math.isfinite(cell) else cell
    if cls is dict:
        return {key: as_json(item) for key, item in cell.items()}
    return list(map(as_json, cell)) if cls is list else as_text(cell)
