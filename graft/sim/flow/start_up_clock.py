"""The clock of `[sim] migrate` and `lifespan`.

The rows that they write are compared either with the virtual clock of the tasks, or with the real clock of a database.
No clock suits both, so the user chooses.
"""

from __future__ import annotations

import os
from typing import Final

from graft.errors import UsageError

_VARIABLE: Final = "GRAFT_SIM_START_UP_CLOCK"

virtual_clock_readers: Final[set[str]] = set()
"""The hooks that have read the virtual clock in this process."""


def is_start_up_clock_real() -> bool:
    """Return whether the hooks keep the real clock. Raises `UsageError`."""
    clock = os.environ.get(_VARIABLE) or "virtual"
    if clock not in ("virtual", "real"):
        raise UsageError(f"{_VARIABLE} is {clock!r}", hint="expected `virtual` or `real`")
    return clock == "real"


def clock_hints() -> list[str]:
    """Return the hints for a run that has failed without faults, and may have met both clocks."""
    return [
        f"`{hook}` has read the virtual clock; if its rows must agree with SQL's `now()`, set {_VARIABLE}=real"
        for hook in sorted(virtual_clock_readers)
    ]
