"""Detection of calls that a flow makes while an exception unwinds, in `except`, `finally` or `__aexit__`.

Such a call may reverse an earlier one, as `release` reverses `acquire`, so a retry must know about it
(`graft.engine.operations.rewind`). The interpreter tells which exception the running code is handling. A new task
starts without one, so it inherits that of its creator: cleanup may use `gather` or `.map()`.
"""

from __future__ import annotations

import sys
from typing import Protocol

from graft.async_flows.exceptions import position_of
from graft.plan.calls import RAISED_BY_FLOW


class Branch(Protocol):
    """A task of the flow's loop. `unwinds` is what it has inherited."""

    unwinds: int


def unwinding_position(task: Branch | None) -> int:
    """Return `Call.unwinds` for a call that the running code of `task` makes now."""
    inherited = 0 if task is None else task.unwinds
    error = sys.exception()
    if error is None:
        return inherited
    return max(inherited, position_of(error) or RAISED_BY_FLOW)
