"""Return values that let a step update the flow's state or add steps."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any

from attrs import field, frozen

from graft.stored_names import keep_released_names


@frozen
class Next:
    """A request to run another step of a declared node after the current step. See `NodeResult`.

    Args:
        node: The name of the node.
        with_: Overrides for the node's `with` table, or for `env` if it is a command.
        delay: The time to wait before starting, as a `timedelta` or a string such as `"30s"`.
        priority: The scheduling priority of the new step.
        idempotency_key: A replacement for the generated key. A key runs once among a step's descendants.
    """

    node: str
    with_: Mapping[str, Any] = field(factory=dict, kw_only=True)
    delay: str | timedelta = field(default="0s", kw_only=True)
    priority: int = field(default=0, kw_only=True)
    idempotency_key: str = field(default="", kw_only=True)


@frozen
class NodeResult[T]:
    """A step's result, together with state updates or steps to add to the run.

    Adding steps requires `expands = true` on the node. `next_nodes` and `nodes` are mutually exclusive.

    Args:
        data: The result of the step.
        state: Updates to the fields that the flow declares in `[state]`.
        next_nodes: Further steps of nodes that the flow declares.
        nodes: New nodes, in the format of a flow file's `nodes` table.
    """

    data: T
    state: Mapping[str, Any] = field(factory=dict, kw_only=True)
    next_nodes: Sequence[Next] = field(default=(), kw_only=True)
    nodes: Mapping[str, Any] = field(factory=dict, kw_only=True)


keep_released_names(__name__)
