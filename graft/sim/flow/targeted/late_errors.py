"""The `late_error` fault: a step takes effect and then fails for good, as when a server commits but does not respond.

Its retries fail without an effect. To the flow, that is a `lost_reply` followed by a permanent `step_error`, so the
fault breaks only invariants that this pair of faults could break too.

Unless it shows a lost response, a function's exception causes no undo and leaves no step uncertain. A mocked
task with an `undo` or `effect = "once"` therefore fails late only by reaching its `timeout`.
"""

from __future__ import annotations

from graft.plan import Node
from graft.plan.computed_limits import has_timeout
from graft.plan.sim_settings import LATE_ERROR, LOST_REPLY, Mock
from graft.sim.flow.steps import is_effect_tracked


def is_disabled(mock: Mock) -> bool:
    """Return whether a mock rules out that its step fails after its effect."""
    return any(kind in (LATE_ERROR, LOST_REPLY) and not chance for kind, chance in mock.fails)


def can_fail_late(node: Node, mock: Mock) -> bool:
    """Return whether a sweep tries the fault on a step."""
    if node.effect == "pure" or is_disabled(mock):
        return False
    return node.kind != "python" or has_timeout(node) or not is_effect_tracked(node)
