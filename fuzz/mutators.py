"""Structure-aware mutators for TOML, YAML, JSON, msgpack and protobuf.

The parsing libraries reject nearly every byte-level mutation. Mutating a decoded value keeps the input well-formed, so
it reaches Graft's code.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from copy import deepcopy
from datetime import date, time
from functools import partial
from random import Random
from typing import Any, Final

import msgspec
import tomli

from fuzz.messages import encode_message, read_message
from fuzz.requests import NAMES
from graft.config.syntax import ConfigSyntaxError, parse
from graft.errors import InvalidFlow
from graft_dsl import to_toml

NUMBERS: Final = (0, 1, -1, 2, 7, 255, 2**31, 2**32 - 1, 2**53, 2**63 - 1, -(2**63), 2**64 - 1)
STRINGS: Final = ("", "a", "a/b[0]", "\0", "é" * 300, "null", "{}", "[]", "1e999", "exit.*", "${ a.out }", "1s")
OTHERS: Final = (None, True, False, 0.5, 1e308, math.nan, date(2026, 3, 1), time(12), b"", b"\xff")
VALUES: Final[tuple[Any, ...]] = (*OTHERS, [], [[]], {}, {"": 0}, *NUMBERS, *STRINGS)

Mutator = Callable[[bytes, Random], bytes]
"""A mutation function. Raises ValueError if it cannot decode the input."""


def _mutate_tree(decode: Callable[[bytes], Any], encode: Callable[[Any], bytes], data: bytes, rng: Random) -> bytes:
    """Replace, remove or insert one value. New values are edge cases or copies from elsewhere in the tree."""
    root = [decode(data)]
    (container, key), (other, other_key) = rng.choices(list(walk_tree(root)), k=2)
    new = deepcopy(rng.choice((other[other_key], rng.choice(VALUES))))
    match rng.randrange(4) if container is not root else 0:
        case 0 | 1:
            container[key] = new
        case 2:
            del container[key]
        case _ if isinstance(container, list):
            container.insert(key, new)
        case _:
            container[str(other_key)] = new
    return encode(root[0])


def walk_tree(container: Any) -> Iterator[tuple[Any, Any]]:
    """Yield (container, key) for every value in a tree."""
    for key in container if isinstance(container, dict) else range(len(container)):
        yield container, key
        if isinstance(container[key], (dict, list)):
            yield from walk_tree(container[key])


_json: Final[Mutator] = partial(_mutate_tree, msgspec.json.decode, msgspec.json.encode)


def _mutate_protobuf(data: bytes, rng: Random) -> bytes:
    kind, message = read_message(data)
    _set_field(message, rng)
    return encode_message(kind, message)


def _set_field(message: Any, rng: Random) -> None:
    """Mutate one field, favouring those already set because most request fields are mutually exclusive."""
    if not message.DESCRIPTOR.fields:
        message.SetInParent()
        return
    set_fields = [field for field, _ in message.ListFields()]
    field = rng.choice(set_fields if set_fields and rng.random() < 0.5 else message.DESCRIPTOR.fields)
    current = getattr(message, field.name)
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        current[rng.choice((*STRINGS, *NAMES))] = _pick_value(field.message_type.fields_by_name["value"], b"", rng)
    elif field.message_type is not None:
        _set_field(current.add() if field.is_repeated else current, rng)
    elif field.is_repeated:
        current.append(_pick_value(field, current.pop() if current and rng.random() < 0.5 else b"", rng))
    else:
        setattr(message, field.name, _pick_value(field, current, rng))


def _pick_value(field: Any, before: Any, rng: Random) -> Any:
    """Pick a value for a field. Bytes fields always contain JSON."""
    if field.type == field.TYPE_BYTES:
        return _json(before or b"null", rng)
    return rng.choice((*STRINGS, *NAMES) if field.type == field.TYPE_STRING else NUMBERS)


MUTATORS: Final[dict[str, Mutator]] = {
    "flow_file": partial(_mutate_tree, lambda data: tomli.loads(data.decode()), lambda tree: to_toml(tree).encode()),
    "log_entry": partial(_mutate_tree, msgspec.msgpack.decode, msgspec.msgpack.encode),
    "message": partial(_mutate_tree, msgspec.msgpack.decode, msgspec.msgpack.encode),
    "plan": _json,
    "protobuf": _mutate_protobuf,
    "workflow": partial(
        _mutate_tree, lambda data: parse(data.decode(), "yaml").tree, msgspec.json.encode
    ),  # JSON is YAML
}


def mutate_input(name: str, data: bytes, rng: Random) -> bytes | None:
    """Mutate one value in an input for target `name`. Return None if decoding or re-encoding fails."""
    try:
        return MUTATORS[name](data, rng)
    except ValueError, TypeError, AttributeError, OverflowError, RecursionError, ConfigSyntaxError, InvalidFlow:
        return None
