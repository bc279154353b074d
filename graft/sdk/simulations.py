"""The library's functions during a simulation, from which they must never reach a real store.

A plain start happens in the simulation. Any other call needs a response from the engine, which stands still while a
task runs, so it is refused. The private engine of `App.testing` is not a real store, and stays within reach.

The simulator is imported only while it is running.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import Context
from pathlib import Path
from typing import Any, Final, NoReturn

from graft.errors import UsageError
from graft.plan.queueing import Queueing
from graft.sdk.arguments import RunName
from graft.sim.active import simulations
from graft.use_cases.location import Location, LocationArguments
from graft_dsl.python.steps import FlowFunction

_OPERATION: Final = "makes a call that would reach real runs"
_HINT: Final = (
    "in a simulation, a task of an async flow can only call `graft.start` or `astart` with a flow object, params, "
    "`id`, `priority`, `tenant` and `delay`; make other calls in the flow's function, or mock the task"
)


def is_simulated(location: Location) -> bool:
    """Return whether a running simulation stands in for a location."""
    return bool(simulations) and not location.is_temporary


def check_not_simulated(location: Location) -> None:
    """Refuse a call that would leave a running simulation."""
    if is_simulated(location):
        _refuse()


def start_simulated(
    flow: object, params: Mapping[str, Any], name: RunName, given: LocationArguments, queueing: Queueing
) -> str:
    """Start a run in the simulation, and return its id. Raises the errors of a real start."""
    from graft.api.validation import validate_params, validate_run_id
    from graft.async_flows.peers.started_flows import compile_started_flow
    from graft.plan.tags import exported
    from graft.programs.params import convert_params
    from graft.programs.records import Program
    from graft.sim.full.sandbox import current_call

    simulation = simulations[-1]
    code = simulation.program
    if code is None or not isinstance(flow, FlowFunction) or name.alias or given.has_address or given.namespace:
        _refuse()
    run_id = None if name.id is None else validate_run_id(name.id)
    started = compile_started_flow(flow, code.base, code, app_name=code.app)
    plan = code.plan_to_start(started.plan)
    program = Program(plan, Path(), None, None, is_object=True, param_types=started.param_types)
    # An empty context is outside the task's sandbox.
    converted = Context().run(convert_params, program, flow, params, None, checks_early=True)
    if converted.error is not None:
        raise converted.error
    values = {param: exported(value) for param, value in converted.typed.items() if param not in converted.forms}
    values = validate_params(plan, converted.forms | values)
    if (call := current_call()) is not None:
        call.before(f"starts a run of `{plan.name}`")  # This is a crash point.
    return simulation.start(plan, values, params, run_id, queueing)


def _refuse() -> NoReturn:
    from graft.sim.full.sandbox import block_if_confined, call_site

    block_if_confined(_OPERATION, _HINT)
    error = UsageError(f"{call_site('a task')} {_OPERATION}", hint=_HINT)
    simulations[-1].refusal = simulations[-1].refusal or error
    raise error
