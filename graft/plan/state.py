"""A flow's shared `[state]` and its reducers.

Reducers are pure, so the same updates in the same order produce the same bytes on every member.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from attrs import frozen

from graft.plan.quantities import MAX_INT_BITS
from graft.plan.tags import for_validation
from graft.plan.trees import Type
from graft.plan.types import element_type, problems, required

MAX_STATE_BYTES: Final = 64 << 10
"""The limit on a flow's encoded state, which is stored in its scope record."""

MAX_NUMBER: Final = 1 << MAX_INT_BITS

_NUMBERS: Final = frozenset({"int", "float", "duration", "any"})

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder().decode


class Reducer(msgspec.Struct, frozen=True):
    """A function that combines an update with the current value.

    `heads` lists the supported field types (empty for all), and `start` is the default initial value as JSON.
    """

    about: str
    join: Callable[[Any, Any], Any]
    heads: frozenset[str] = frozenset()
    start: str = "null"


def _merge(old: Any, new: Any) -> Any:
    return {**old, **new} if isinstance(old, dict) else [*old, *new]


REDUCERS: Final[dict[str, Reducer]] = {
    "replace": Reducer("replaces the current value", lambda old, new: new),
    "append": Reducer("appends the value to the list", lambda old, new: [*old, new], frozenset({"list"}), "[]"),
    "merge": Reducer(
        "updates the table, or extends the list",
        _merge,
        frozenset({"table", "list"}),
        "{}",
    ),
    "add": Reducer("adds the value", lambda old, new: old + new, _NUMBERS, "0"),
    "max": Reducer("keeps the larger value", lambda old, new: new if old is None else max(old, new), _NUMBERS),
    "min": Reducer("keeps the smaller value", lambda old, new: new if old is None else min(old, new), _NUMBERS),
}
"""The reducers, by their `reduce` name."""


@frozen
class StateField:
    """A state field. `default` is its initial value as JSON."""

    name: str
    type: Type
    reduce: str = "replace"
    default: str = "null"


class StateFull(ValueError):
    """An update exceeds the state's limits. The message is stored in replicated state."""


def update_type(field: StateField) -> Type:
    """Return the type of an update to a field."""
    if field.reduce == "append":
        return element_type(required(field.type))
    return field.type if field.reduce == "replace" else required(field.type)


def validate_update(fields: Sequence[StateField], update: Any) -> list[str]:
    """Return the validation errors of a state update."""
    if not isinstance(update, dict):
        return [f"state update: expected a table, got {type(update).__name__}"]
    known = {field.name: field for field in fields}
    errors = [f"the flow declares no `{str(name)[:80]}` in [state]" for name in update if name not in known]
    for name, field in known.items():
        if name in update:
            value = for_validation(update[name])
            errors += [f"`state.{name}`: {problem}" for problem in problems(update_type(field), value)]
    return errors


def initial(fields: Sequence[StateField]) -> dict[str, Any]:
    return {field.name: _decode(field.default) for field in fields}


def apply_reducers(fields: Sequence[StateField], current: bytes, update: bytes) -> bytes:
    """Apply a JSON update, or a list of them, to the JSON state, which is initially empty. Raises StateFull."""
    state: dict[str, Any] = _decode(current) if current else initial(fields)
    reducers = {field.name: REDUCERS[field.reduce] for field in fields}
    decoded = _decode(update)
    updates = decoded if isinstance(decoded, list) else [decoded]
    for name, value in (item for table in updates for item in table.items()):
        state[name] = result = reducers[name].join(state[name], value)
        if type(result) in (int, float) and not abs(result) < MAX_NUMBER:
            raise StateFull(f"`state.{name}` is larger than a number may be")
    data = _encode(state)
    if len(data) > MAX_STATE_BYTES:
        raise StateFull(f"the state of the flow would have {len(data)} bytes; the limit is {MAX_STATE_BYTES}")
    return data
