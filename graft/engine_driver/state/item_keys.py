"""Evaluation of `each_key`, which names map items independently of their position."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from graft.engine_driver.state.reasons import brief_value
from graft.errors import ExpressionError
from graft.expressions import Program
from graft.plan.tags import plain


def item_keys(
    items: list[Any] | dict[str, Any], name: str, program: Program, lookup: Callable[[str], Any]
) -> list[str]:
    """Evaluate `program` with each item bound to `name`. Raises ExpressionError for an invalid or duplicate key."""
    indexes: dict[str, int | str] = {}
    outside = cache(lookup)  # the same for every item
    for index, item in items.items() if isinstance(items, dict) else enumerate(items):
        own = {name: item, "index": index}
        key = program(lambda variable, own=own: own[variable] if variable in own else outside(variable))  # type: ignore[misc]
        key = plain(key)
        text = str(key) if isinstance(key, (str, int)) and not isinstance(key, bool) else ""
        if not text:
            raise ExpressionError(
                f"`each_key` returned {brief_value(key)} for item {index}: expected a non-empty string or an integer"
            )
        if text in indexes:
            raise ExpressionError(f"`each_key` returned {brief_value(text)} for two items: {indexes[text]} and {index}")
        indexes[text] = index
    return list(indexes)
