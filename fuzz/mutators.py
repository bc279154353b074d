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
from google.protobuf.message import DecodeError

from graft.api.wire import RECORDS
from graft.config.syntax import BadSyntax, parse
from graft.errors import InvalidFlow
from graft.transport.proto import records_pb2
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


def _record(data: bytes, dice: Random) -> bytes:
    """Set one field of the message behind the first byte, which says its class."""
    kind = RECORDS[data[0] % len(RECORDS)] if data else RECORDS[0]
    try:
        message = getattr(records_pb2, kind.__name__).FromString(data[1:])
    except DecodeError as error:
        raise ValueError(error) from None
    _set_field(message, dice)
    return data[:1] + bytes(message.SerializeToString())


def _set_field(message: Any, dice: Random) -> None:
    field = dice.choice(message.DESCRIPTOR.fields)
    held = getattr(message, field.name)
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        held[dice.choice(TEXTS)] = dice.choice(VALUES)
    elif field.message_type is not None:
        _set_field(held.add() if field.is_repeated else held, dice)
    elif field.is_repeated:
        held.append(dice.choice(VALUES))
    else:
        odd = dice.choice(VALUES)
        setattr(message, field.name, msgspec.json.encode(odd) if isinstance(held, bytes) else odd)


MUTATORS: Final[dict[str, Mutator]] = {
    "flow_file": partial(_tree, lambda data: tomli.loads(data.decode()), lambda tree: to_toml(tree).encode()),
    "log_entry": partial(_tree, msgspec.msgpack.decode, msgspec.msgpack.encode),
    "message": partial(_tree, msgspec.msgpack.decode, msgspec.msgpack.encode),
    "plan": partial(_tree, msgspec.json.decode, msgspec.json.encode),
    "record": _record,
    "workflow": partial(_tree, lambda data: parse(data.decode(), "yaml").tree, msgspec.json.encode),  # JSON is YAML
}


def mutated(name: str, data: bytes, dice: Random) -> bytes | None:
    """An input of the target `name` with one value changed; None if it cannot be read, or the value does not fit."""
    try:
        return MUTATORS[name](data, dice)
    except (ValueError, TypeError, AttributeError, OverflowError, RecursionError, BadSyntax, InvalidFlow):
        return None
