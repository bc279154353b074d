"""Operations on values that contain tags (`graft.plan.tags`).

Subexpressions yield stored values, so whatever an expression merely selects or collects keeps its type. An operation
opens its operands as deeply as it reads them. Evaluations that have seen no tag (`Meter.has_tags`) skip all of this.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from graft.expressions.budget import Meter
from graft.plan.tags import escape, exported, map_children, plain, tag_body, view, wrap

_SHALLOW: Final = frozenset({"index", "slice", "+", "*", "list", "keys", "values", "bool", "unpack"})


def is_true(value: Any) -> bool:
    """Return the truth of a stored value. Raises ExpressionError for an opaque one."""
    return bool(view(value) if type(value) is dict else value)


def is_null(value: Any) -> bool:
    """Return whether a stored value is None, `NaT` or `pandas.NA`."""
    return view(value, bool) is None


def stored(meter: Meter, table: dict[str, Any]) -> Any:
    """Return the stored form of a table that an expression has built."""
    wrapped = wrap(table)
    meter.has_tags |= wrapped is not table
    return wrapped


def printable(meter: Meter, value: Any) -> Any:
    """Return the JSON to convert to a string, or a non-finite number."""
    if not meter.has_tags:
        return value
    meter.visit(value)
    return opened if type(opened := view(value)) is float else exported(value)


def with_tags(name: str, operate: Callable[..., Any]) -> Callable[..., Any]:
    """Adapt the operator or function `name`, which takes a meter and JSON values, to stored values."""

    def adapted(meter: Meter, *values: Any, **options: Any) -> Any:
        if not meter.has_tags:
            return operate(meter, *values, **options)
        options = {key: option if key == "default" else view(option) for key, option in options.items()}
        return _apply(meter, name, lambda *operands: operate(meter, *operands, **options), values)

    return adapted


def _apply(meter: Meter, name: str, operate: Callable[..., Any], values: Sequence[Any]) -> Any:
    if name in _SHALLOW or name == "from_json":
        return operate(*map(view, values))
    first, *rest = values
    if name == "len":
        body = tag_body(first) or {}
        return body["length"] if "length" in body else operate(view(first))
    if name in ("==", "!=") and None in values:
        return all(map(is_null, values)) is (name == "==")
    if name in ("in", "not in") and type(table := view(rest[0])) is dict:
        return operate(view(first), table)
    if name in ("bit_and", "bit_or") and any(type(view(value)) is not list for value in values):
        views = list(map(view, values))
        result = operate(*views)
        return next((value for value, opened in zip(values, views, strict=True) if opened is result), wrap(result))
    meter.visit(list(values))
    if name in ("any", "all", "column", "dict") or (name == "count" and not rest):
        items = view(first)
        return operate(list(map(view, items)) if type(items) is list else items, *map(view, rest))
    if name in ("min", "max", "sorted"):
        return _select(name, operate, values)
    if name == "join":
        return operate(map_children(lambda item, _: printable(meter, item), view(first)), *map(view, rest))
    if name in ("str", "json", "hash"):
        return operate(printable(meter, first))
    return escape(operate(*map(plain, values)))


def _select(name: str, operate: Callable[..., Any], values: Sequence[Any]) -> Any:
    """Order items by their views, and return the items themselves."""
    items = view(values[0]) if len(values) == 1 else list(values)
    if type(items) is not list:
        return operate(items)
    views = list(map(plain, items))
    originals: dict[int, list[Any]] = {}  # equal views may be one object
    for item, opened in zip(reversed(items), reversed(views), strict=True):
        originals.setdefault(id(opened), []).append(item)
    result = operate(views) if len(values) == 1 else operate(*views)
    if name == "sorted":
        return [originals[id(opened)].pop() for opened in result]
    return originals[id(result)].pop() if items else result
