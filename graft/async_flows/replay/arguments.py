"""The stored arguments of a call as a set of *facts*, which tells an addition from any other change.

A fact is a path with the value there, or with the shape of the container there. The shape of a list is its length, and
that of a plain dict is its keys, because those are data: a cart with another item is another cart. The shape of a
record (a dataclass, an attrs class, a struct, a named tuple or a model) is only its class. So a call has gained
arguments or fields, and has changed in no other way, exactly if it still has all its recorded facts.

After a rollback, a call may also have lost a field that held its default. The facts within such a field are *optional*:
a call must have them only if it has the field.

A class counts under its current name, so one that has moved is the same as long as its old name is an alias.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from hashlib import blake2b
from typing import Any, Final, NamedTuple

import msgspec

from graft.async_flows.replay.divergence import describe_arguments
from graft.plan.defaults import DEFAULTS, RECORD_CODECS, FieldPath, walk_json
from graft.plan.tags import CONTENT, TAG, Body, tag_body

_RECORD_MARKS: Final = tuple(b'"codec":"%b"' % codec.encode() for codec in RECORD_CODECS)
_CLASS_KEYS: Final = ("codec", "type", "generic", "arguments")
_encode: Final = msgspec.json.Encoder(order="sorted").encode

Fact = bytes
"""The hash of a path and of what is there."""

IsRootModel = Callable[[Body], bool]
"""A function that tells whether the tag of a model holds a root value instead of fields."""


class _Part(NamedTuple):
    """A value within the arguments."""

    # Its location, such as `cart.items[0]`.
    path: str
    # Its stored form.
    value: Any
    # Its JSON if it contains no record, or else the JSON of its shape.
    content: bytes
    # The path of the innermost field around it that holds its default, or "".
    default_field: str = ""

    @property
    def fact(self) -> Fact:
        return blake2b(self.path.encode(errors="replace") + b"\0" + self.content, digest_size=16).digest()


class Facts(NamedTuple):
    """The facts of one call."""

    required: frozenset[Fact]
    # The optional facts, each with the path of the field that holds its default.
    optional: dict[Fact, str]
    # The paths of all the values.
    paths: frozenset[str]

    def keeps_defaults_of(self, recorded: Facts) -> bool:
        """Return whether this new call has a recorded call's optional facts, as far as it has their fields."""
        return all(fact in self.required or path not in self.paths for fact, path in recorded.optional.items())


def message_facts(payload: Any, defaults: Collection[FieldPath]) -> frozenset[Fact]:
    """Return a fact for each scalar of a message outside its `defaults`. Its JSON does not tell records from dicts."""
    scalars = ((path, part) for path, part in walk_json(payload, defaults) if type(part) not in (dict, list))
    return frozenset(_Part(repr(path), part, _encode(part)).fact for path, part in scalars)


class ArgumentReader:
    """A reader of tables of stored arguments, which must not refer to spilled values."""

    def __init__(self, is_root_model: IsRootModel, current_name: Callable[[str], str]) -> None:
        self._is_root_model = is_root_model
        self._current_name = current_name

    def with_current_names(self, stored: Any) -> Any:
        """Return a stored value in which each class has the name that its reference leads to now."""
        if type(stored) is list:
            return list(map(self.with_current_names, stored))
        if type(stored) is not dict:
            return stored
        renamed = {key: self.with_current_names(item) for key, item in stored.items()}
        if tag_body(renamed) is not None:
            body = renamed[TAG]
            for key in ("type", "arguments"):
                if key in body and "class" not in body:
                    body[key] = self._current_names(body[key])
        return renamed

    def _current_names(self, expression: Any) -> Any:
        """Rename the references in a type expression."""
        if type(expression) is list and expression[:1] != ["literal"]:
            return list(map(self._current_names, expression))
        if type(expression) is str and ":" in expression and "@" not in expression:
            return self._current_name(expression)
        return expression

    def facts(self, arguments: Mapping[str, Any]) -> Facts:
        """Return the facts of a call. Only marked arguments have optional ones."""
        parts = list(self._all_parts(arguments))
        required = frozenset(part.fact for part in parts if not part.default_field)
        optional = {part.fact: part.default_field for part in parts if part.default_field}
        return Facts(required, optional, frozenset(part.path for part in parts))

    def describe_change(self, recorded: Mapping[str, Any], replayed: Mapping[str, Any]) -> str:
        """Describe the first difference that is not an added argument or field, or return "" if there is none."""
        facts = self.facts(replayed)
        lost = (part for part in self._all_parts(recorded) if part.fact not in facts.required)
        earlier = next((part for part in lost if not part.default_field or part.default_field in facts.paths), None)
        if earlier is None:
            return ""
        path = earlier.path
        now = next((part for part in self._all_parts(replayed) if part.path == path), None)
        if now is None:
            return describe_arguments({path: earlier.value}, {})
        if _has_record(_encode([earlier.value, now.value])):
            # A comparison of the items would stop at a field that was merely added.
            if type(earlier.value) is list and type(now.value) is list:
                return f"the length of `{path}` was {len(earlier.value)}, and is now {len(now.value)}"
            if _is_plain_dict(earlier.value) and _is_plain_dict(now.value):
                key = min(earlier.value.keys() ^ now.value.keys())
                return f"`{path}` has {'gained' if key in now.value else 'lost'} the key {key!r:.60}"
        return describe_arguments({path: earlier.value}, {path: now.value})

    def _all_parts(self, arguments: Mapping[str, Any]) -> Iterator[_Part]:
        for name, value in arguments.items():
            yield from self._parts(name, self.with_current_names(value))

    def _parts(self, path: str, value: Any, default_field: str = "") -> Iterator[_Part]:
        """Yield a value and, if it contains a record, the values within it."""
        data = _encode(value)
        if not _has_record(data):
            yield _Part(path, value, data, default_field)
            return
        shape, children = self._split(value)
        yield _Part(path, value, b"shape " + _encode(shape), default_field)
        defaults = {f".{name}" for name in (tag_body(value) or {}).get(DEFAULTS, ())}
        for suffix, child in children.items():
            yield from self._parts(path + suffix, child, path + suffix if suffix in defaults else default_field)

    def _split(self, value: Any) -> tuple[Any, dict[str, Any]]:
        """Return the shape of a container, and its children by what they add to its path."""
        body = tag_body(value)
        if body is None and isinstance(value, dict):
            return sorted(value), {f"[{key!r}]": item for key, item in value.items()}
        if body is None:
            return len(value), {f"[{index}]": item for index, item in enumerate(value)}
        if body["codec"] in RECORD_CODECS:
            shape = {key: body.get(key) for key in _CLASS_KEYS}
            return shape, {f".{name}": field for name, field in self._fields(body).items()}
        shape = {key: item for key, item in body.items() if key not in CONTENT}
        children = {f"<{key}>": body[key] for key in CONTENT if key in body}
        if "value" in body and tag_body(body["value"]) is None:
            # The items of a tuple have the same paths as those of a list.
            children[""] = children.pop("<value>")
        return shape, children

    def _fields(self, body: Body) -> dict[str, Any]:
        """Return the fields and the other attributes of a record. What is derived from them is left out."""
        value = body["value"]
        attributes = body.get("state")
        if body["codec"] == "namedtuple":
            value = dict(zip(body.get("fields", map(str, range(len(value)))), value, strict=True))
        elif body["codec"] == "pydantic.model":
            # The other half of the state lists the fields that have their default.
            _, attributes = body.get("state", (None, None))
            if not _is_plain_dict(value) or self._is_root_model(body):
                value = {"root": value}
        fields: dict[str, Any] = (attributes or {}) | value
        return fields


def _has_record(data: bytes) -> bool:
    """Return False if JSON contains no record. Within a string the quotes would be escaped, so none matches there."""
    return any(mark in data for mark in _RECORD_MARKS)


def _is_plain_dict(value: Any) -> bool:
    return type(value) is dict and tag_body(value) is None
