"""Changes that keep an input TOML, YAML, JSON, msgpack or protobuf.

Nearly every change of single bytes is refused by the library that reads these. A change of one value gets
through to Graft's own code.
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

from fuzz.messages import message_bytes, read_message
from fuzz.requests import NAMES
from graft.config.syntax import BadSyntax, parse
from graft.errors import InvalidFlow
from graft_dsl import to_toml

NUMBERS: Final = (0, 1, -1, 2, 7, 255, 2**31, 2**32 - 1, 2**53, 2**63 - 1, -(2**63), 2**64 - 1)
TEXTS: Final = ("", "a", "a/b[0]", "\0", "é" * 300, "null", "{}", "[]", "1e999", "exit.*", "${ a.out }", "1s")
OTHERS: Final = (None, True, False, 0.5, 1e308, math.nan, date(2026, 3, 1), time(12), b"", b"\xff")
VALUES: Final[tuple[Any, ...]] = (*OTHERS, [], [[]], {}, {"": 0}, *NUMBERS, *TEXTS)

Mutator = Callable[[bytes, Random], bytes]
"""It raises ValueError for an input that it cannot read."""


def _tree(decode: Callable[[bytes], Any], encode: Callable[[Any], bytes], data: bytes, dice: Random) -> bytes:
    """Replace, remove or repeat one value. What takes its place is odd, or stands elsewhere in the same tree."""
    root = [decode(data)]
    (holder, key), (other, at) = dice.choices(list(places(root)), k=2)
    new = deepcopy(dice.choice((other[at], dice.choice(VALUES))))
    match dice.randrange(4) if holder is not root else 0:
        case 0 | 1:
            holder[key] = new
        case 2:
            del holder[key]
        case _ if isinstance(holder, list):
            holder.insert(key, new)
        case _:
            holder[str(at)] = new
    return encode(root[0])


def places(holder: Any) -> Iterator[tuple[Any, Any]]:
    """Every value in a tree: the list or table that holds it, and its key there."""
    for key in holder if isinstance(holder, dict) else range(len(holder)):
        yield holder, key
        if isinstance(holder[key], (dict, list)):
            yield from places(holder[key])


_json: Final[Mutator] = partial(_tree, msgspec.json.decode, msgspec.json.encode)


def _protobuf(data: bytes, dice: Random) -> bytes:
    kind, message = read_message(data)
    _set_field(message, dice)
    return message_bytes(kind, message)


def _set_field(message: Any, dice: Random) -> None:
    """Half of the time it is one that is set: most fields of a request refuse each other."""
    given = [field for field, _ in message.ListFields()]
    field = dice.choice(given if given and dice.random() < 0.5 else message.DESCRIPTOR.fields)
    held = getattr(message, field.name)
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        held[dice.choice((*TEXTS, *NAMES))] = _value_of(field.message_type.fields_by_name["value"], b"", dice)
    elif field.message_type is not None:
        _set_field(held.add() if field.is_repeated else held, dice)
    elif field.is_repeated:
        held.append(_value_of(field, held.pop() if held and dice.random() < 0.5 else b"", dice))
    else:
        setattr(message, field.name, _value_of(field, held, dice))


def _value_of(field: Any, before: Any, dice: Random) -> Any:
    """Bytes are JSON in every message."""
    if field.type == field.TYPE_BYTES:
        return _json(before or b"null", dice)
    return dice.choice((*TEXTS, *NAMES) if field.type == field.TYPE_STRING else NUMBERS)


MUTATORS: Final[dict[str, Mutator]] = {
    "flow_file": partial(_tree, lambda data: tomli.loads(data.decode()), lambda tree: to_toml(tree).encode()),
    "log_entry": partial(_tree, msgspec.msgpack.decode, msgspec.msgpack.encode),
    "message": partial(_tree, msgspec.msgpack.decode, msgspec.msgpack.encode),
    "plan": _json,
    "protobuf": _protobuf,
    "workflow": partial(_tree, lambda data: parse(data.decode(), "yaml").tree, msgspec.json.encode),  # JSON is YAML
}


def mutated(name: str, data: bytes, dice: Random) -> bytes | None:
    """An input of the target `name` with one value changed; None if it cannot be read, or the value does not fit."""
    try:
        return MUTATORS[name](data, dice)
    except (ValueError, TypeError, AttributeError, OverflowError, RecursionError, BadSyntax, InvalidFlow):
        return None
