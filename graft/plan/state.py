"""`[state]`: values that the steps of a flow keep together, and how what a step gives joins what is there.

Joining is pure: the same gifts in the same order give the same bytes on every member.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from attrs import frozen

from graft.plan.quantities import MAX_INT_BITS
from graft.plan.trees import Type
from graft.plan.types import element_type, problems, required

MAX_STATE_BYTES: Final = 64 << 10
"""Of all fields of a flow together, as JSON. The record of the flow's scope holds them."""

MAX_NUMBER: Final = 1 << MAX_INT_BITS

_NUMBERS: Final = frozenset({"int", "float", "duration", "any"})

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder().decode


class Reducer(msgspec.Struct, frozen=True):
    """How a value joins the one that is there. `heads`: the types of fields that it is for; none named: all of them.

    `start`: what such a field is before a step gave something (JSON), if the flow does not say.
    """

    about: str
    join: Callable[[Any, Any], Any]
    heads: frozenset[str] = frozenset()
    start: str = "null"


def _merge(old: Any, new: Any) -> Any:
    return {**old, **new} if isinstance(old, dict) else [*old, *new]


REDUCERS: Final[dict[str, Reducer]] = {
    "replace": Reducer("it takes the place of what is there", lambda old, new: new),
    "append": Reducer("it is one more item of the list", lambda old, new: [*old, new], frozenset({"list"}), "[]"),
    "merge": Reducer(
        "its keys join those of the table and win; its items follow those of the list",
        _merge,
        frozenset({"table", "list"}),
        "{}",
    ),
    "add": Reducer("it is added", lambda old, new: old + new, _NUMBERS, "0"),
    "max": Reducer("the greater one stays", lambda old, new: new if old is None else max(old, new), _NUMBERS),
    "min": Reducer("the smaller one stays", lambda old, new: new if old is None else min(old, new), _NUMBERS),
}
"""What becomes of a value that a step gives, by the word for `reduce`."""


@frozen
class StateField:
    """One field. `default` is JSON: what it is until a step gives something."""

    name: str
    type: Type
    reduce: str = "replace"
    default: str = "null"


class StateFull(ValueError):
    """What a step gives does not fit into the state. The text says why."""


def given_type(field: StateField) -> Type:
    """The type of what a step gives for a field."""
    if field.reduce == "append":
        return element_type(required(field.type))
    return field.type if field.reduce == "replace" else required(field.type)


def gift_problems(fields: Sequence[StateField], given: Any) -> list[str]:
    """Why a step cannot give this; nothing if it can."""
    if not isinstance(given, dict):
        return [f"what a step gives for the state is a table, not {type(given).__name__}"]
    known = {field.name: field for field in fields}
    found = [f"the flow declares no `{str(name)[:80]}` in [state]" for name in given if name not in known]
    for name, field in known.items():
        if name in given:
            found += [f"`state.{name}`: {each}" for each in problems(given_type(field), given[name])]
    return found


def initial(fields: Sequence[StateField]) -> dict[str, Any]:
    return {field.name: _decode(field.default) for field in fields}


def joined(fields: Sequence[StateField], kept: bytes, given: bytes) -> bytes:
    """The state after a step gave something; both are JSON tables, and `kept` is empty at first. Raises StateFull."""
    state: dict[str, Any] = _decode(kept) if kept else initial(fields)
    reducers = {field.name: REDUCERS[field.reduce] for field in fields}
    for name, value in _decode(given).items():
        state[name] = made = reducers[name].join(state[name], value)
        if type(made) in (int, float) and not abs(made) < MAX_NUMBER:
            raise StateFull(f"`state.{name}` is larger than a number may be")
    data = _encode(state)
    if len(data) > MAX_STATE_BYTES:
        raise StateFull(f"the state of the flow would have {len(data)} bytes; the limit is {MAX_STATE_BYTES}")
    return data
