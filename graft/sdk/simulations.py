"""The library's functions during a simulation, from which they must never reach a real store.

Starts and signals happen in the simulation (`graft.sdk.simulated_runs`). Any other call needs a response from the
engine, which stands still while a task runs, so it is refused. The private engine of `App.testing` is not a real store,
and stays within reach.

The simulator is imported only while it is running.
"""

from __future__ import annotations

from typing import Final, NoReturn

from graft.errors import UsageError
from graft.use_cases.connections.location import Location
from graft.usercode.active_simulations import simulations

_OPERATION: Final = "makes a call that would reach real runs"
_HINT: Final = (
    "in a simulation, a task can only start and signal runs, without `data`, `server` or `namespace`; "
    "make other calls in the function of an async flow, or mock the task"
)


def is_simulated(location: Location) -> bool:
    """Return whether a running simulation stands in for a location."""
    return bool(simulations) and not location.is_temporary


def check_not_simulated(location: Location) -> None:
    """Refuse a call that would leave a running simulation."""
    if is_simulated(location):
        refuse()


def is_played(location: Location) -> bool:
    """Return whether that simulation runs tasks as a test does: on its databases, and without crashes."""
    return is_simulated(location) and not simulations[-1].outbox.is_sandboxed


def refuse(hint: str = _HINT) -> NoReturn:
    """Fail the running simulation, or have it mock the calling task."""
    from graft.sim.full.sandbox import block_if_confined, call_site

    block_if_confined(_OPERATION, hint)
    error = UsageError(f"{call_site('a task')} {_OPERATION}", hint=hint)
    simulations[-1].refusal = simulations[-1].refusal or error
    raise error
