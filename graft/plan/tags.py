"""Tags: the stored form of Python values that JSON cannot represent.

A tag is a table with the single key `TAG`, at any depth of a stored value. Its body has these fields::

    codec     the name of the codec that restores the value (see `graft.values`)
    value     the *view*: what expressions see, such as the number in a `numpy.float64` or the fields of a model
    json      the form for requests and output, if it differs from the view
    state     further content that the codec needs
    type      the class, dtype or time zone
    class     the description of a class that was made at run time (see `graft.values.class_descriptions`)
    summary   a description of an *opaque* value, which has a payload instead of a view
    length    the `len()` of an opaque value
    items     the elements of an array that the plan maps over
    data      a small payload, in base64
    blob      the reference to a larger payload
    defaults  the fields of a record that hold their defaults (see `graft.plan.defaults`, also for `changed`)
    param     marks a part of a param, which is restored only where its class is declared (see `graft.values.params`)

Only the fields in `CONTENT` hold user data and further tags. This module never reads a payload or imports a class, so
the engine can use it.

Invariant: external JSON passes through `escape` before an expression reads it, so every tag was written by Graft.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterator
from itertools import repeat
from typing import Any, Final

import msgspec

from graft.errors import ExpressionError
from graft.plan.parts import Part

TAG: Final = "$graft:typed"
HINT: Final = "hint"  # the codec of a JSON form with its Python type (see `graft.values.hints`)
PARAM: Final = "param"
CONTENT: Final = ("value", "json", "state", "items")
MAX_ARRAY_ITEMS: Final = 10_000
_TAG_BYTES: Final = TAG.encode()
_CONTAINERS: Final = frozenset({dict, list, Part})

Body = dict[str, Any]


def make_tag(codec: str, **fields: Any) -> dict[str, Body]:
    return {TAG: {"codec": codec, **fields}}


def tag_body(value: Any) -> Body | None:
    """Return the body of a tag, or None for any other value."""
    if type(value) is not dict or TAG not in value or len(value) != 1:
        return None
    body = value[TAG]
    return body if type(body) is dict and type(body.get("codec")) is str else None


def may_hold_tags(data: bytes) -> bool:
    """Return False if JSON that Graft encoded has no tags."""
    return _TAG_BYTES in data


def has_tags(value: Any) -> bool:
    """Return whether a stored value contains a tag. Values without one are not traversed in Python."""
    if type(value) not in _CONTAINERS:
        return False
    try:
        if not may_hold_tags(msgspec.json.encode(value)):
            return False
    except TypeError, ValueError, RecursionError:
        pass
    return any(tags_in(value))


def tags_in(value: Any) -> Iterator[Body]:
    """Yield the body of every tag in a stored value, including nested ones."""
    pending = [value]
    while pending:
        item = pending.pop()
        if body := tag_body(item):
            yield body
            pending += map(body.get, CONTENT)
        elif type(item) in _CONTAINERS:
            pending += item if type(item) is list else item.values()


def map_children(function: Callable[[Any, Any], Any], value: Any, argument: Any = None) -> Any:
    """Copy a list or table, applying `function` to each child and `argument`. Return other values unchanged."""
    if type(value) is dict:
        return dict(zip(value, map(function, value.values(), repeat(argument)), strict=True))
    return list(map(function, value, repeat(argument))) if type(value) is list else value


def wrap(value: Any) -> Any:
    """Return the stored form of a scalar, or of a container whose children are in stored form."""
    if type(value) is dict and TAG in value:
        return make_tag("dict", state=list(map(list, value.items())))
    if type(value) is float and not math.isfinite(value):
        return make_tag("float", type=json.dumps(value))
    return value


def escape(value: Any, _: None = None) -> Any:
    """Return the stored form of external JSON, in which anything that resembles a tag remains data."""
    return wrap(map_children(escape, value))


def escape_json(data: bytes) -> bytes:
    """Apply `escape` to JSON that Graft encoded."""
    return msgspec.json.encode(escape(msgspec.json.decode(data))) if may_hold_tags(data) else data


def escape_input(value: Any) -> Any:
    """Apply `escape` to valid JSON, but copy it only if necessary."""
    return escape(value) if may_hold_tags(msgspec.json.encode(value)) else value


def _reject(body: Body) -> Any:
    raise ExpressionError(
        f"only a Python task can read {describe(body)}",
        hint="pass it to a task that returns what is needed here, such as a number, a list or a file",
    )


def listed_items(body: Body) -> Any:
    """Return the items of an opaque value, for a map. Raises ExpressionError if its producer did not list them."""
    if "items" in body:
        return body["items"]
    raise ExpressionError(
        f"cannot map over {describe(body)}",
        hint='return a list, such as `frame.to_dict("records")` or `array.tolist()`; an array itself works only with '
        f"up to {MAX_ARRAY_ITEMS:,} items, and not if it was stored before the map was added",
    )


def describe(body: Body) -> str:
    """Describe an opaque value, as in `<pandas.DataFrame: 3 rows, 2 columns>`."""
    return f"<{body['codec']}: {body['summary']}>" if body.get("summary") else f"<{body['codec']}>"


def view(value: Any, opaque: Callable[[Body], Any] = _reject) -> Any:
    """Return the view of a tag, whose children stay in stored form. Raises ExpressionError for an opaque value."""
    while body := tag_body(value):
        if body["codec"] == "float":
            return float(body["type"])
        if body["codec"] == "dict":
            table = {_key_text(key): item for key, item in body["state"]}
            if len(table) < len(body["state"]):
                return opaque({"codec": "dict", "summary": "keys that collide in JSON"})
            return table
        if "value" not in body:
            return opaque(body)
        value = body["value"]
    return value


def _key_text(key: Any) -> str:
    shown = displayed(key)
    return shown if type(shown) is str else msgspec.json.encode(shown).decode()


def plain(value: Any) -> Any:
    """Replace every tag with its view, which may be NaN. Raises ExpressionError for an opaque value."""
    return _plain(value, None) if has_tags(value) else value


def _plain(value: Any, _: None) -> Any:
    return map_children(_plain, view(value))


def field_view(value: Any, name: Any) -> tuple[Any, Any]:
    """Return the view of a value, and the key in it for `name`. The view of a param's model may have aliases."""
    body = tag_body(value) or {}
    return view(value), body.get(PARAM, {}).get(name, name) if type(name) is str else view(name)


def is_hint(body: Body) -> bool:
    """Return whether a tag stands for its JSON form wherever no annotation declares its type."""
    return body["codec"] == HINT or PARAM in body


def json_form(hint: Any) -> Any:
    """Return what a tag for which `is_hint` holds stands for. Its parts may have further tags."""
    body = hint[TAG]
    return wrap(view(hint)) if body["codec"] == "dict" else body.get("json", body["value"])


def without_hints(value: Any, _: None = None) -> Any:
    """Replace every type hint with the JSON form that it describes."""
    if (body := tag_body(value)) is None:
        return map_children(without_hints, value)
    return without_hints(json_form(value)) if is_hint(body) else value


def for_validation(value: Any, *, finite: bool = True) -> Any:
    """Return the value to check against a type, in which an opaque value fits only `any`.

    With `finite`, NaN and infinity become 0.0, because only external input has to be finite.
    """
    return _for_validation(value, finite) if has_tags(value) else value


def _for_validation(value: Any, finite: bool) -> Any:
    value = view(value, lambda body: type(body["codec"], (), {"__repr__": lambda _: describe(body)})())
    is_replaced = finite and type(value) is float and not math.isfinite(value)
    return 0.0 if is_replaced else map_children(_for_validation, value, finite)


def exported(value: Any) -> Any:
    """Return the JSON to send to a command or server. Raises ExpressionError if the value has no JSON form."""
    return _as_json(value, True) if has_tags(value) else value


def displayed(value: Any) -> Any:
    """Return the JSON to show to a user, in which opaque values and non-finite numbers are strings."""
    return _as_json(value, False) if has_tags(value) else value


def _as_json(value: Any, strict: bool) -> Any:
    body = tag_body(value)
    value = view(body.get("json", value) if body else value, _reject if strict else describe)
    if type(value) is float and not math.isfinite(value):
        if strict:
            hint = "replace it in the task that returns it, for example with None"
            raise ExpressionError(f"JSON cannot represent {json.dumps(value)}", hint=hint)
        return json.dumps(value)
    return map_children(_as_json, value, strict)
