"""Starting the calls of a batch outside the function of a flow, by the same routes as one `enqueue`."""

from __future__ import annotations

import secrets
from functools import partial
from typing import Any, Final

from attrs import evolve

from graft.api.starts import new_run_id
from graft.api.validation import validate_params, validate_run_id
from graft.errors import UsageError
from graft.plan.queueing import queueing_in
from graft.platform.wall_clock import now_ms
from graft.programs.records import Program
from graft.sdk.app_tests import active_tests, recorder_at
from graft.sdk.apps import apps_at, check_has_engine, locate
from graft.sdk.arguments import RunName, check_caller, run_name
from graft.sdk.batches.calls import Calls, at_position
from graft.sdk.batches.outcomes import Outcomes
from graft.sdk.batches.sending import Batch, record_batch, send_batch
from graft.sdk.django_tests import refuse_start_in_django_test
from graft.sdk.enqueueing import params_of
from graft.sdk.functions import _load
from graft.sdk.handles import AsyncRun
from graft.sdk.in_steps import warn_if_step_is_repeated
from graft.sdk.params import check_no_secrets, prepare_params
from graft.sdk.recorded_starts import PreparedStart
from graft.sdk.simulations import is_simulated
from graft.sdk.start_context import capture_context
from graft.sdk.step_starts import choose_id, starts_for
from graft.sdk.waiters import Waiter
from graft.use_cases.connections.data_directory import LAST
from graft.use_cases.connections.location import Location, LocationArguments
from graft.usercode.calling_step import StepStarts
from graft_dsl.python.prepared_calls import PreparedCall
from graft_dsl.python.steps import FlowFunction

_APP_LOCATION: Final = LocationArguments(None, None, None)


async def start_batch(waiter: Waiter, flow: FlowFunction, calls: Calls, connection: object) -> list[AsyncRun]:
    """Validate all calls, and then start them or write them to the outbox. Raises IncompleteBatch."""
    if not calls:
        return []
    if is_simulated(location := locate(flow, _APP_LOCATION)):
        return await _start_simulated(waiter, flow, calls, location, connection)
    batch = await _prepare(waiter, flow, calls, is_for_outbox=connection is not None)
    if connection is not None:
        from graft.sdk.batches.outbox import write_batch

        await write_batch(waiter, batch, connection)
        return batch.handles

    outcomes = Outcomes(waiter, batch.calls)
    recorder = recorder_at(batch.location)
    submit = partial(send_batch, waiter) if recorder is None else partial(record_batch, recorder)
    test = active_tests.get(batch.location.data)
    if test is None:
        await submit(batch, outcomes)
    else:
        await test.start(waiter, partial(submit, batch, outcomes))
    return outcomes.handles()


async def _prepare(waiter: Waiter, flow: FlowFunction, calls: Calls, *, is_for_outbox: bool) -> Batch:
    """Do the work that the calls have in common, and convert each. Raises the error of the first invalid one."""
    check_caller()
    program, loaded, location = await _load(waiter, flow, _APP_LOCATION)
    if recorder_at(location) is None:
        check_has_engine(location)
    if not (is_for_outbox or apps_at(location)):
        refuse_start_in_django_test(is_app=True)
    batch = Batch(flow, program, location, capture_context(flow))

    def convert_calls() -> None:
        for position, call in enumerate(draw_ids(program, calls)):
            with at_position(position):
                start = convert_call(program, flow, location, call, is_for_outbox=is_for_outbox)
            handle: AsyncRun = AsyncRun(start.run_id, location, loaded, waiter, is_app=True)
            handle._generated_id = start.run_id if start.name.id is None else ""
            batch.calls.append(call)
            batch.starts.append(start)
            batch.handles.append(handle)

    await waiter.compute(convert_calls)
    if not is_for_outbox and (step_starts := starts_for(program.plan)) is not None:
        await _choose_step_ids(batch, step_starts)
    elif any(start.name.is_generated for start in batch.starts):
        warn_if_step_is_repeated(program.plan.name)
    return batch


async def _choose_step_ids(batch: Batch, step_starts: StepStarts) -> None:
    """Give the unnamed calls the ids of `graft.sdk.step_starts`."""
    ids = step_starts.batched_ids
    for position, start in enumerate(batch.starts):
        if start.name.is_generated:
            drawn_id = start.run_id
            if drawn_id not in ids:
                session = batch.handles[position]._session
                ids[drawn_id] = await choose_id(session, step_starts, batch.program.plan, start.values)
            run_id = ids[drawn_id]
            batch.starts[position] = evolve(start, run_id=run_id, name=RunName(id=run_id), token=run_id)


def draw_ids(program: Program, calls: Calls) -> Calls:
    """Return the calls, each with a generated id unless an earlier batch has drawn one for it."""
    name = program.plan.name
    now = now_ms()
    drawn: Calls = []
    for call in calls:
        drawn_id = call._drawn_id or new_run_id(name, now, secrets.randbits(20)) + secrets.token_hex(4)
        drawn.append(PreparedCall(call.target, call.args, call.kwargs, call.options, drawn_id))
    return drawn


def convert_call(
    program: Program, flow: FlowFunction, location: Location, call: PreparedCall[Any], *, is_for_outbox: bool = False
) -> PreparedStart:
    """Validate a call that has a drawn id, and convert its arguments. Raises TypeError or UsageError."""
    options = call.options
    params = params_of(flow, call.args, call.kwargs)
    name = run_name(options.get("id"), options.get("alias"), options.get("coalesce"))
    if name.id is not None and validate_run_id(name.id) in LAST:
        raise UsageError(f"the id {name.id!r} is reserved for the newest run", hint="choose another id")
    if is_for_outbox:
        check_no_secrets(program, params)
    blobs: dict[str, bytes] = {}
    sent = prepare_params(program, flow, params, blobs)
    if sent.error is not None:
        raise sent.error
    # The service compares only these with an existing run, and adds the defaults.
    values = {param: value for param, value in sent.params.items() if param in params}
    validate_params(program.plan, values)
    run_id = name.id or call._drawn_id
    return PreparedStart(flow, program, location.namespace, run_id, name, queueing_in(options), params, values, blobs)


async def _start_simulated(
    waiter: Waiter, flow: FlowFunction, calls: Calls, location: Location, connection: object
) -> list[AsyncRun]:
    """Start the calls one by one, so that the simulator can crash the task between any two."""
    from graft.sdk.simulated_runs import check_simulated, submit_simulated

    starts = []
    for position, call in enumerate(calls):
        with at_position(position):
            options = call.options
            name = run_name(options.get("id"), options.get("alias"), options.get("coalesce"))
            params = params_of(flow, call.args, call.kwargs)
            starts.append(check_simulated(flow, params, name, _APP_LOCATION, queueing_in(options)))
    if connection is not None:
        return [await submit_simulated(waiter, start, location, flow, connection) for start in starts]
    outcomes = Outcomes(waiter, calls)
    for position, start in enumerate(starts):
        try:
            outcomes.accepted[position] = await submit_simulated(waiter, start, location)
        except UsageError as error:
            outcomes.refused[position] = error
    return outcomes.handles()
