"""The starts and signals of a task during a simulation, which stay in it. Import this only while one is running."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping
from contextlib import closing
from contextvars import Context
from functools import partial
from pathlib import Path
from typing import Any, Final
from uuid import UUID

from graft.api.starts import Message
from graft.api.validation import validate_params, validate_run_id
from graft.async_flows.peers.started_flows import compile_started_flow
from graft.plan.queueing import Queueing
from graft.plan.start_context import stored_context
from graft.plan.tags import exported
from graft.programs.params import convert_params
from graft.programs.records import Program
from graft.programs.task_defaults import default_digests
from graft.sdk.arguments import RunName, check_caller, message_of
from graft.sdk.database_drivers import adapt
from graft.sdk.handles import AsyncRun
from graft.sdk.outbox import table
from graft.sdk.outbox.writing import outbox_driver
from graft.sdk.simulations import refuse
from graft.sdk.start_context import capture_context
from graft.sdk.step_starts import VOID_STATUSES, series_of_ids, starts_for
from graft.sdk.waiters import Waiter
from graft.sim.flow.cooperation.library_calls import LibraryCalls, TaskStart
from graft.sim.flow.cooperation.outbox import UncommittedStart
from graft.sim.full.sandbox import current_call
from graft.use_cases.connections.location import Location, LocationArguments
from graft.usercode.active_simulations import lifespans, simulations
from graft_dsl.python.steps import FlowFunction

_RECIPIENT: Final = table.Recipient("", "@simulation")  # No real worker relays its rows.


class SimulatedHandle(AsyncRun[Any]):
    """The handle of a simulated run. Its other methods need a session, which a simulation refuses."""

    async def signal(self, name: str | UUID, data: Any = None, *, id: str | None = None) -> None:
        message = message_of(name, data, id, is_request=False)
        if simulations[-1].find(self.id) is None:  # Its start is still in the outbox.
            refuse()
        _crash_point(f"sends the signal `{message.name}`")
        simulations[-1].signal(self.id, message)


async def start_simulated(
    waiter: Waiter,
    flow: object,
    params: Mapping[str, Any],
    name: RunName,
    given: LocationArguments,
    location: Location,
    queueing: Queueing,
    message: Message | None = None,
    connection: object = None,
) -> AsyncRun:
    """Start a run in the simulation. Raises the errors of a real start."""
    start = check_simulated(flow, params, name, given, queueing, message)
    return await submit_simulated(waiter, start, location, flow, connection)


def check_simulated(
    flow: object,
    params: Mapping[str, Any],
    name: RunName,
    given: LocationArguments,
    queueing: Queueing,
    message: Message | None = None,
) -> TaskStart:
    """Validate a start, and return it in the simulation's form."""
    _check_call(given)
    if message is not None and message.is_request:
        refuse()
    simulation: LibraryCalls = simulations[-1]
    run_id = "" if name.id is None else validate_run_id(name.id)
    # An empty context is outside the task's sandbox.
    if isinstance(flow, str) and simulation.deployed(flow) is None:
        flow = Context().run(simulation.flow_of_app, flow) or flow
    program = Context().run(_compile, flow)
    if program is None:
        refuse('pass the flow itself, or supply it with [sim] deployed = ["FILE:FLOW"], or `deployed` of `play`')
    converted = Context().run(convert_params, program, flow, params, None, checks_early=True)
    if converted.error is not None:
        raise converted.error
    values = {param: exported(value) for param, value in converted.typed.items() if param not in converted.forms}
    values = validate_params(program.plan, converted.forms | values)
    context = stored_context(capture_context(flow) if getattr(flow, "app", None) else {})
    return TaskStart(
        program.plan,
        str(program.base),
        values,
        tuple(params),
        run_id,
        name.alias or "",
        queueing,
        context,
        message,
        name.coalesce or "",
        default_digests(flow),
    )


async def submit_simulated(
    waiter: Waiter, start: TaskStart, location: Location, flow: object = None, connection: object = None
) -> AsyncRun:
    """Make a valid start. With a `connection`, it goes through the outbox of the app of `flow`."""
    if connection is None:
        _crash_point(f"starts a run of `{start.plan.name}`")
        if not (start.run_id or start.alias or start.coalesce) and (step_starts := starts_for(start.plan)):
            ids = series_of_ids(step_starts, start.plan, {name: start.params[name] for name in start.given})
            usable = (id for id in ids if (run := simulations[-1].find(id)) is None or run.status not in VOID_STATUSES)
            start = start._replace(run_id=next(usable))
        outcome = simulations[-1].start(start)
        handle = SimulatedHandle(outcome.run_id, location, None, waiter)
        handle.created = outcome.created
        return handle
    row = await _insert(start, flow, connection, waiter)
    handle = SimulatedHandle(row.run_id, location, None, waiter)
    handle._outbox_token = row.token
    return handle


def get_simulated(waiter: Waiter, name: RunName, given: LocationArguments, location: Location) -> AsyncRun:
    """Return the handle of a run in the simulation."""
    _check_call(given)
    run = simulations[-1].find(name.id or "", name.alias or "")
    if run is None:
        refuse(f"the simulation has no run {name.address()}: supply it with `others`, or mock the task")
    handle = SimulatedHandle(run.id, location, None, waiter)
    handle.created = False
    return handle


def _check_call(given: LocationArguments) -> None:
    check_caller()
    if lifespans:
        refuse("a simulated lifespan cannot start or find runs: name one that only opens what the tasks need")
    if given.has_address or given.namespace:
        refuse()


def _compile(flow: object) -> Program | None:
    code = simulations[-1].load_program()
    if isinstance(flow, FlowFunction):
        started = compile_started_flow(flow, code.base, code, app_name=code.app)
        plan = code.plan_to_start(started.plan)
        return Program(plan, Path("/"), None, None, is_object=True)
    deployed = simulations[-1].deployed(str(flow))
    return None if deployed is None else Program(deployed[0], Path(deployed[1]), None, None, is_object=False)


def _crash_point(effect: str) -> None:
    if (call := current_call()) is not None:
        call.before(effect)


async def _insert(start: TaskStart, flow: Any, connection: object, waiter: Waiter) -> table.Row:
    """Mark the caller's transaction with a row, and return it. Its run starts if that commits."""
    driver = outbox_driver(flow, connection, waiter)
    simulation: LibraryCalls = simulations[-1]
    call = current_call()
    # In a sandbox, random numbers follow from the attempt. So a stored id is the same in the runs that are compared.
    token = secrets.token_hex(16)
    suffix = "" if call is None else token[:12]
    start = start._replace(run_id=start.run_id or simulation.new_run_id(start.plan, suffix))

    def may_commit() -> bool:
        return call is not None and not (call.has_returned or call.error or call.is_dead)

    await table.create_in_transaction(driver)
    take_row = partial(_take_row, flow.app.outbox, token)
    simulation.outbox.add(token, UncommittedStart(partial(simulation.relay, start), may_commit, take_row))
    row = table.Row(token, start.plan.name, start.run_id, "")
    await table.insert(driver, _RECIPIENT, row)
    return row


def _take_row(connect: Callable[[], object], token: str) -> bool:
    driver = adapt(connect(), is_async=False, async_hint="`outbox` must return a synchronous connection")
    with closing(driver.connection):
        table.create_table(driver)  # A rollback may have removed it.
        was_committed = table.delete_token(driver, token)
        driver.connection.commit()
    return was_committed
