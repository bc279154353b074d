"""Limits that a flow gives as templates: `max_parallel`, `timeout`, `repeat.every` and `repeat.max`.

`Node.computed_limits` holds their expressions, and the fields for the constants then hold placeholders. The leader
evaluates them when a step becomes ready, and the step records the values (`graft.engine.limits`).

The timeout of an `undo` or a `check` belongs to its step, under a key such as `undo.timeout`. An invalid value thus
fails the step before it has an effect that could not be undone.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from attrs import evolve

from graft.plan.quantities import MAX_DURATION_MS
from graft.plan.records import Layer, Node
from graft.plan.trees import Tree
from graft.plan.types import convert

MAX_PARALLEL: Final = "max_parallel"
REPEAT_EVERY: Final = "repeat.every"
REPEAT_MAX: Final = "repeat.max"
TIMEOUT: Final = "timeout"

COUNTS: Final = frozenset({MAX_PARALLEL, REPEAT_MAX})
"""The limits that are integers. The others are durations."""

MAX_COUNT: Final = 2**31 - 1

LimitValues = tuple[tuple[str, int], ...]
"""Evaluated limits by key. Durations are in milliseconds."""

_LAYERS: Final[dict[str, Layer]] = {MAX_PARALLEL: "map", REPEAT_EVERY: "loop", REPEAT_MAX: "loop"}


def limits_at(node: Node, level: int) -> list[tuple[str, Tree]]:
    """Return the limits that a step evaluates at this level of a node."""
    return [(key, tree) for key, tree in node.computed_limits if _LAYERS.get(key) == node.layer(level)]


def parse_limit(key: str, value: object) -> int:
    """Convert a value to a count, or to milliseconds. Raises ValueError, which says what was expected."""
    if key in COUNTS:
        if type(value) is int and 1 <= value <= MAX_COUNT:
            return value
        raise ValueError(f"expected an integer from 1 to {MAX_COUNT}")
    shortest_ms = 0 if key == REPEAT_EVERY else 1
    with suppress(ValueError, TypeError, OverflowError):
        milliseconds: int = round(convert("duration", value) * 1000)
        if shortest_ms <= milliseconds <= MAX_DURATION_MS:
            return milliseconds
    raise ValueError(f"expected a duration from {shortest_ms}ms to 100 years")


def expression_of(node: Node, key: str) -> Tree | None:
    """Return the expression of a limit, or None if it is constant or absent."""
    return dict(node.computed_limits).get(key)


def has_timeout(node: Node) -> bool:
    return node.timeout_ms is not None or expression_of(node, TIMEOUT) is not None


def timeout_of(node: Node, values: LimitValues) -> int | None:
    """Return the timeout in milliseconds of a step that has recorded `values`."""
    if node.timeout_ms is None and values:
        return dict(values).get(TIMEOUT)
    return node.timeout_ms


def with_recorded_timeout(node: Node, values: LimitValues) -> Node:
    """Return a node for a worker, which knows only constant limits."""
    if not (values or node.computed_limits):
        return node
    return evolve(node, timeout_ms=timeout_of(node, values), computed_limits=())


def attached_limits(values: LimitValues, name: str) -> LimitValues:
    """Return the values that a step has recorded for its `undo` or its `check`."""
    prefix = f"{name}."
    return tuple((key.removeprefix(prefix), value) for key, value in values if key.startswith(prefix))


def constant_limits(node: Node) -> dict[str, int]:
    """Return the limits that a node gives as constants."""
    values = {TIMEOUT: node.timeout_ms}
    if node.for_each is not None:
        values[MAX_PARALLEL] = node.for_each.max_parallel
    if node.repeat is not None:
        values[REPEAT_EVERY] = node.repeat.every_ms
        values[REPEAT_MAX] = node.repeat.max
    for name, attached in (("undo", node.undo), ("check", node.check)):
        if attached is not None:
            values.update({f"{name}.{key}": value for key, value in constant_limits(attached).items()})
    return {key: value for key, value in values.items() if value is not None and expression_of(node, key) is None}
