"""Preparation of state updates for the reducers, which compute with plain JSON."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from graft.errors import ExpressionError
from graft.plan.state import StateField
from graft.plan.tags import TAG, escape, exported, may_hold_tags, view
from graft.worker.failures import StepFailure


def reducible(fields: Sequence[StateField], data: bytes) -> bytes:
    """Open the tags in an update as far as its reducers read them. Raises StepFailure."""
    if not may_hold_tags(data) or type(update := view(msgspec.json.decode(data), str)) is not dict:
        return data
    for field in fields:
        if field.name in update and field.reduce not in ("replace", "append"):
            try:
                update[field.name] = _operand(field.reduce, update[field.name])
            except ExpressionError as error:
                title = f"`state.{field.name}` cannot be updated with `{field.reduce}`: {error.message}"
                raise StepFailure("output_schema", title, error.hint or "") from None
    return msgspec.json.encode(update)


def _operand(reducer: str, value: Any) -> Any:
    opened = view(value) if reducer == "merge" else escape(exported(value))
    if type(opened) is dict and TAG in opened:
        raise ExpressionError(f"the key `{TAG}` is reserved")
    return opened
