"""Marks that tell which fields of a stored value hold their defaults.

Two releases of an app run side by side in a rollout, and the older one returns in a rollback. It may ignore a field
that it lacks only if that holds its default. Only the writer knows the default, so it marks such fields
(`graft.values.defaults`). Readers that predate the marks ignore each of these forms:

==========================  ============================================================================================
An exact record             Its tag lists the fields under `DEFAULTS`.
The arguments of a call     Their digest identifies the call, so the marks move to the argument `DEFAULTS_ARGUMENT`.
A param or message in JSON  A type hint around it lists the *other* fields under `CHANGED`, as `module:Class.field`.
A DAG's result in JSON      It has such a hint if it is only passed whole. Otherwise each record in it has one.
                            It also lists the numbers of enum members and of named tuples' fields (`own_result_marks`).
A call that sends one       `PATHS_ARGUMENT` has the paths of the fields, and `CHANGED_ARGUMENT` the receiver's list.
The summary of a param      A tab precedes each such key. The leader compares starts without reading a blob.
==========================  ============================================================================================

Invariant: marks never change a call's digest or a cache key.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

import msgspec

from graft.plan.tags import HINT, TAG, Body, has_tags, make_tag, map_children, tag_body, tags_in

DEFAULTS: Final = "defaults"
CHANGED: Final = "changed"
DEFAULTS_ARGUMENT: Final = "derived.defaults"
PATHS_ARGUMENT: Final = "derived.default_paths"
CHANGED_ARGUMENT: Final = "derived.changed"
RECORD_CODECS: Final = ("record", "namedtuple", "pydantic.model")

FieldPath = tuple[str | int, ...]
"""The keys and indexes that lead to a field in JSON."""
DefaultValues = dict[str, dict[str, Any]]
"""The stored forms of defaults, by class and field."""

_encode: Final = msgspec.json.Encoder().encode
# Stands for the tab while a summary is encoded or decoded.
_KEY_PREFIX: Final = "\0default\0"
_ENCODED_PREFIX: Final = _encode(_KEY_PREFIX).removesuffix(b'"')


# Tags


def without_marks(stored: Any) -> Any:
    """Return a value as it is stored outside an app."""
    return _without_marks(stored, None) if has_tags(stored) else stored


def _without_marks(stored: Any, _: None) -> Any:
    body = tag_body(stored)
    if body is None:
        return map_children(_without_marks, stored)
    if CHANGED in body:
        return _without_marks(body["value"], None)
    return {TAG: {key: _without_marks(part, None) for key, part in body.items() if key != DEFAULTS}}


def default_values(stored: Any) -> DefaultValues:
    """Return the defaults that the marks in a value reveal."""
    defaults: DefaultValues = {}
    for body in tags_in(stored) if has_tags(stored) else ():
        for name in body.get(DEFAULTS, ()):
            known = defaults.setdefault(body["type"], {})
            if name not in known:
                known[name] = without_marks(_fields_of(body).get(name))
    return defaults


def with_marks(stored: Any, defaults: DefaultValues | None) -> Any:
    """Restore the marks of a value from its `default_values`."""
    if not defaults:
        return stored
    marked = map_children(with_marks, stored, defaults)
    body = tag_body(stored)
    if body is not None and body["codec"] in RECORD_CODECS and (known := defaults.get(body["type"])):
        fields = _fields_of(body)
        names = [name for name in fields if name in known and _encode(fields[name]) == _encode(known[name])]
        marked[TAG].setdefault(DEFAULTS, names)
    return marked


def _fields_of(body: Body) -> Mapping[str, Any]:
    if body["codec"] == "namedtuple":
        return dict(zip(body.get("fields", ()), body["value"], strict=False))
    return body["value"] if type(body["value"]) is dict else {}


def with_changed_fields(stored: Any, changed: Collection[str]) -> Any:
    """Put a hint around a JSON form that lists the fields that do not hold a default."""
    # No annotation narrows to `object`, so an earlier version of Graft converts the value as if it had no hint.
    return make_tag(HINT, type="builtins:object", value=stored, **{CHANGED: list(changed)})


def changed_fields_in(stored: Any) -> Iterator[str]:
    """Yield the fields that a reader of a value must not drop, as `module:Class.field`."""
    for body in tags_in(stored):
        yield from body.get(CHANGED, ())
        if body["codec"] in RECORD_CODECS:
            yield from (f"{body['type']}.{name}" for name in _fields_of(body) if name not in body.get(DEFAULTS, ()))


# Plain JSON


def differs_only_in_defaults(
    left: Any, left_defaults: Collection[FieldPath], right: Any, right_defaults: Collection[FieldPath]
) -> bool:
    """Return whether two JSON values are equal, apart from fields that one lacks and the other has at their default."""
    pending: list[tuple[FieldPath, Any, Any]] = [((), left, right)]
    while pending:
        path, one, other = pending.pop()
        # `==` alone would take `true` for `1`, and `1` for `1.0`.
        if type(one) is not type(other):
            return False
        if type(one) is dict:
            if any((*path, key) not in left_defaults for key in one.keys() - other.keys()):
                return False
            if any((*path, key) not in right_defaults for key in other.keys() - one.keys()):
                return False
            pending += (((*path, key), one[key], other[key]) for key in one.keys() & other.keys())
        elif type(one) is list and len(one) == len(other):
            pending += (((*path, index), item, other[index]) for index, item in enumerate(one))
        elif one != other:
            return False
    return True


def walk_json(value: Any, skipped: Collection[FieldPath] = ()) -> Iterator[tuple[FieldPath, Any]]:
    """Yield a JSON value and all its parts with their paths, except for what is at or below a `skipped` path."""
    pending: list[tuple[FieldPath, Any]] = [((), value)]
    while pending:
        path, part = pending.pop()
        if path in skipped:
            continue
        yield path, part
        if type(part) is dict:
            pending += (((*path, key), item) for key, item in part.items())
        elif type(part) is list:
            pending += (((*path, index), item) for index, item in enumerate(part))


def encode_summary(form: Any, defaults: Collection[FieldPath]) -> bytes:
    """Encode the JSON form of a param, with a tab before the key of each field that holds its default."""

    def mark(value: Any, path: FieldPath) -> Any:
        if type(value) is list:
            return [mark(item, (*path, index)) for index, item in enumerate(value)]
        if type(value) is not dict:
            return value
        marked = {}
        for key, item in value.items():
            prefix = _KEY_PREFIX if (*path, key) in defaults else ""
            marked[prefix + key] = mark(item, (*path, key))
        return marked

    data = _encode(form)
    if not defaults or _ENCODED_PREFIX in data:
        return data
    return _encode(mark(form, ())).replace(_ENCODED_PREFIX, b'\t"')


def defaults_in_summary(summary: bytes) -> set[FieldPath]:
    """Return the paths that `encode_summary` has marked in valid JSON."""
    defaults = set()
    for path, _ in walk_json(msgspec.json.decode(summary.replace(b'\t"', _ENCODED_PREFIX))):
        if path and str(path[-1]).startswith(_KEY_PREFIX):
            defaults.add(tuple(key.removeprefix(_KEY_PREFIX) if isinstance(key, str) else key for key in path))
    return defaults
