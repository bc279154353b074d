"""Detection of calls that a flow makes while an exception unwinds, in `except`, `finally` or `__aexit__`.

Such a call may reverse an earlier one, as `release` reverses `acquire`, so a retry must know about it
(`graft.engine.operations.rewind`). The interpreter tells which exception the running code is handling. A new task
starts without one, so it inherits that of its creator: cleanup may use `gather` or `.map()`.
"""

from __future__ import annotations

import sys

from graft.async_flows.exceptions import position_of
from graft.plan.calls import RAISED_BY_FLOW


def unwinding_position(inherited: int) -> int:
    """Return `Call.unwinds` for a call that the running code makes now, given what its task has inherited."""
    error = sys.exception()
    if error is None:
        return inherited
    return max(inherited, position_of(error) or RAISED_BY_FLOW)
