"""The durations that an async flow computes for a step, such as `timeout=due - graft.now()`.

The compiler refuses a timeout of zero or less, which is a mistake when it is written in a flow. When it is computed,
it only means that the run is late. So the step is compiled with the nearest valid durations, and its expired timeouts
are then set to zero, which the engine treats as already over.

`heartbeat` is left to the compiler: it is an interval, which no deadline makes shorter.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from attrs import evolve

from graft.async_flows.specs import BuiltIn, StepSpec
from graft.plan import Node
from graft.plan.durations import to_seconds
from graft.plan.quantities import MAX_DURATION_MS
from graft_dsl.python.verbs import sleep

_SHORTEST_MS: Final[dict[str, Any]] = {
    "timeout": 1,
    "total_timeout": 1,
    "queue_timeout": 1,
    "retry": {"initial": 0, "max": 0},
    "cache": {"ttl": 1},
}
"""The options that hold durations, with the least that the compiler accepts."""


def with_valid_durations(spec: StepSpec) -> StepSpec:
    """Return a step whose durations are all in the range that the compiler accepts."""
    target = spec.target
    if isinstance(target, BuiltIn) and target.verb is sleep:
        target = target._replace(payload=_clamp(target.payload, 0))
    undo = spec.undo
    if undo is not None:
        undo = undo._replace(options=_clamp(undo.options, _SHORTEST_MS))
    return evolve(spec, target=target, options=_clamp(spec.options, _SHORTEST_MS), undo=undo)


def with_expired_timeouts(node: Node, spec: StepSpec) -> Node:
    """Set the timeouts of a compiled step to zero where the flow has given it no time."""
    if _has_expired(spec.options.get("timeout")):
        node = evolve(node, timeout_ms=0)
    if _has_expired(spec.options.get("total_timeout")):
        node = evolve(node, total_timeout_ms=0)
    return node


def _clamp(value: Any, shortest_ms: Any) -> Any:
    """Clamp a duration, or those in a table. Any other value is left for the compiler to report."""
    if isinstance(shortest_ms, dict):
        if not isinstance(value, Mapping):
            return value
        return {key: _clamp(item, shortest_ms[key]) if key in shortest_ms else item for key, item in value.items()}
    milliseconds = _milliseconds(value)
    if milliseconds is None or shortest_ms <= milliseconds <= MAX_DURATION_MS:
        return value
    return f"{shortest_ms if milliseconds < shortest_ms else MAX_DURATION_MS}ms"


def _has_expired(value: Any) -> bool:
    milliseconds = _milliseconds(value)
    return milliseconds is not None and milliseconds <= 0


def _milliseconds(value: Any) -> float | None:
    try:
        return to_seconds(value) * 1000
    except TypeError, ValueError, OverflowError:
        return None
