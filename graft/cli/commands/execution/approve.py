"""`graft approve`, `graft reject`, `graft signal` and `graft request`: respond to a waiting step."""

from __future__ import annotations

import os
import secrets
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import click
from attrs import evolve

from graft.api import exit_codes
from graft.api.interaction import ReplyView, wait_for_reply
from graft.api.operations import Approve, Reject, Request, Resume, Signal, answer_id
from graft.api.protocol import Service, last_event
from graft.api.runs import RunSummary
from graft.cli.options.cluster import call_service
from graft.cli.options.location import location_options
from graft.cli.options.runs import StepName, Utf8String, run_argument, waiting_options
from graft.cli.options.times import timeout_option
from graft.cli.render.terminal import note, out_json
from graft.errors import RunConflict, UsageError
from graft.plan.calls import choose_keys_hint
from graft.plan.types import read_json
from graft.reasons import parse_reason
from graft.statuses import FINAL, MANUAL
from graft.use_cases.connections.data_directory import find_step
from graft.use_cases.connections.interrupts import Interrupts
from graft.use_cases.connections.location import DEFAULT_DATA_DIRECTORY, Location
from graft.use_cases.cooperation.related_runs import resume_interrupted
from graft.use_cases.operations.runs import find_target, only_pending_approval, resolve_run_id

Check = Callable[["Service", str], Awaitable[None]]
"""A function that is called with the id of a run just before a response is submitted to it."""

Responder = Callable[["Service", str, Check], Awaitable[tuple[str, str]]]
"""A function that submits a response under an idempotency key and returns (run id, message)."""

note_option = click.option(
    "--note",
    "reason",
    default="",
    type=Utf8String(),
    metavar="TEXT",
    help="A note to record in the history, with your name.",
)
start_option = click.option(
    "--start",
    "flow",
    type=Utf8String(),
    metavar="FLOW",
    help="If RUN does not exist, start it from this deployed flow. For @ALIAS, also if its run has finished.",
)
params_option = click.option("--params", metavar="JSON", help="With --start: the params of the run, as an object.")

POLL_SECONDS = 0.05
PARKED_POLL_SECONDS = 1.0


def _stale_check(location: Location, *, is_approval: bool) -> Check:
    """Return a check for stale steps that passes only once, since a repeated response may have counted already."""
    from graft.cli.session import check_before_answer

    has_passed = False

    async def check(engine: Service, run_id: str) -> None:
        nonlocal has_passed
        if not has_passed:
            await check_before_answer(engine, run_id, location.flags, is_approval=is_approval)
            has_passed = True

    return check


def submit_response(
    answer: Responder,
    location: Location,
    *,
    no_wait: bool,
    as_json: bool,
    signal: Signal | None = None,
    is_approval: bool = False,
) -> int:
    """Submit a response. If the run is interrupted, resume it here and return its exit code.

    If the response is a `signal`, the resumed flow validates it before it is reported as sent.
    """
    from graft.cli.session import attach_to_run, run_with_service

    id, answered = secrets.token_hex(8), list[str]()  # holds the run id once the response is accepted
    check = _stale_check(location, is_approval=is_approval)

    async def body(engine: Service) -> int:
        since = None
        if not answered:
            run_id, message = await answer(engine, id, check)
            if signal and await _has_yet_to_react(engine, run_id):
                since = await last_event(engine, run_id)
                await engine.submit(Resume(run_id))
                # Repeating the id delivers nothing, and raises the error if the flow's validators refuse the signal.
                await engine.submit(evolve(signal, run_id=run_id, id=id))
                message += f"\n{_describe_resume(engine, run_id)}"
            note(message)
            answered.append(run_id)
        run_id = answered[0]
        run = await engine.summary(run_id)
        if run.paused == MANUAL:
            note(f"run {run_id} is still paused: see `graft inbox{location.flags}`")
            return exit_codes.SUCCEEDED
        if run.is_interrupted:
            note(_describe_resume(engine, run_id))
            await engine.submit(Resume(run_id))
        if engine.is_remote:
            return exit_codes.SUCCEEDED
        return await attach_to_run(
            engine, run_id, interrupts, as_json=as_json, wait=not no_wait, flags=location.flags, since=since
        )

    with Interrupts() as interrupts:
        return run_with_service(location, interrupts, body)


async def _has_yet_to_react(engine: Service, run_id: str) -> bool:
    """Return whether a run is interrupted, and has an async flow that has not seen its latest message."""
    return (await engine.summary(run_id)).is_interrupted and (await engine.published(run_id)).is_behind


def _describe_resume(engine: Service, run_id: str) -> str:
    return f"resuming {run_id} {'in the owning process' if engine.is_remote else 'here'}"


def approval_responder(
    operation: Callable[..., Approve | Reject], message: str, run: str, step_name: str | None
) -> Responder:
    """Build an approval or rejection. The step defaults to the run's only pending approval."""
    target: tuple[str, str] | None = None  # resolved once: an answer whose response was lost may have ended the run

    async def answer(engine: Service, id: str, check: Check) -> tuple[str, str]:
        nonlocal target
        if target is None:
            view, name = await find_target(engine, run, step_name)
            if view.status in FINAL:
                raise RunConflict(f"run {view.run_id} has already finished: {view.status}")
            target = view.run_id, only_pending_approval(view) if name is None else find_step(view, name)
        run_id, path = target
        await check(engine, run_id)
        await engine.submit(operation(run_id, path=path, id=id))
        return run_id, f"{message} {run_id}/{path}"

    return answer


def signal_responder(run: str, name: str, data: Any, start: tuple[str, dict[str, Any]] | None = None) -> Responder:
    async def answer(engine: Service, id: str, check: Check) -> tuple[str, str]:
        run_id = await _send(engine, Signal(run, name, data, id), start, check)
        return run_id, f"sent {name} to {run_id}"

    return answer


async def _send(
    engine: Service, operation: Signal | Request, start: tuple[str, dict[str, Any]] | None, check: Check
) -> str:
    """Submit an operation, and return the id of its run. With `start`, that is never a prefix."""
    from graft.api.deployed_flows import submit_with_start
    from graft.use_cases.operations.messages import refuse_misspelled_keys
    from graft.use_cases.repairs.rewind_warnings import warning_if_resent

    def report_wait(run_id: str) -> None:
        note(f"run {run_id} has closed the signal {operation.name}: waiting for it to finish, to start the next run")

    if start is not None:
        await refuse_misspelled_keys(engine, operation, start[0])
        await check(engine, operation.run_id)
        async with warning_if_resent(engine, operation.run_id, note):
            return await submit_with_start(engine, operation, *start, on_wait=report_wait)
    run_id = await resolve_run_id(engine, operation.run_id, answer_id(operation))
    await refuse_misspelled_keys(engine, evolve(operation, run_id=run_id))
    await check(engine, run_id)
    async with warning_if_resent(engine, run_id, note):
        await engine.submit(evolve(operation, run_id=run_id))
    return run_id


def _start(flow: str | None, params: str | None) -> tuple[str, dict[str, Any]] | None:
    from graft.api.validation import decode_params

    if flow is None and params is not None:
        raise UsageError("--params requires --start")
    return None if flow is None else (flow, decode_params(os.fsencode(params or "")))


@click.command("approve")
@run_argument()
@click.argument("step_name", metavar="[STEP]", required=False, type=StepName())
@click.option(
    "--field", "fields", multiple=True, metavar="NAME=VALUE", help="Set a field of the approval form. May be repeated."
)
@note_option
@waiting_options
@location_options
def approve(
    run: str,
    step_name: str | None,
    fields: tuple[str, ...],
    reason: str,
    no_wait: bool,
    as_json: bool,
    location: Location,
) -> int:
    """Approve a waiting step. `graft inbox` lists pending approvals.

    STEP is a path such as `pick[1]/review`, and can also be written as `RUN/STEP`. Omit it if the run has only one
    pending approval. A step can be approved before it starts waiting.

    An interrupted run is resumed and followed to its end, with the exit codes of `graft run`.
    """
    values = dict(map(_field, fields))
    answer = approval_responder(partial(Approve, data=values or None, reason=reason), "approved", run, step_name)
    return submit_response(answer, location, no_wait=no_wait, as_json=as_json, is_approval=True)


def _field(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise UsageError(f"--field {text}: expected NAME=VALUE", hint="--field note='fine by me'")
    return name, value


@click.command("reject")
@run_argument()
@click.argument("step_name", metavar="[STEP]", required=False, type=StepName())
@click.option("--force", is_flag=True, help="Reject a message although steps have run since. Their effects remain.")
@note_option
@waiting_options
@location_options
def reject(
    run: str, step_name: str | None, force: bool, reason: str, no_wait: bool, as_json: bool, location: Location
) -> int:
    """Reject a waiting step. It fails with the error `rejected`, which the flow can catch.

    If STEP has received the message that parked its run, reject that message. Its sender gets an error, and the run
    continues with the state from before it. `graft inbox` shows the command.

    STEP and interrupted runs are handled as in `graft approve`.
    """
    answer = approval_responder(partial(Reject, reason=reason, force=force), "rejected", run, step_name)
    return submit_response(answer, location, no_wait=no_wait, as_json=as_json)


@click.command("signal")
@run_argument()
@click.argument("name", metavar="NAME")
@click.argument("content", metavar="[JSON]", required=False)
@start_option
@params_option
@waiting_options
@location_options
def signal(
    run: str,
    name: str,
    content: str | None,
    flow: str | None,
    params: str | None,
    no_wait: bool,
    as_json: bool,
    location: Location,
) -> int:
    """Send the signal NAME to RUN. The first step to wait for it, now or later, receives JSON as its result.

    `--data JSON` also works, unless a directory has that name.

    An interrupted run is resumed and followed to its end, with the exit codes of `graft run`.
    """
    if content is None and _is_json(location.data):  # other tools take the payload as `--data`
        content, location = location.data, evolve(location, data=os.environ.get("GRAFT_DATA", DEFAULT_DATA_DIRECTORY))
    data = _read(content)
    answer = signal_responder(run, name, data, _start(flow, params))
    return submit_response(answer, location, no_wait=no_wait, as_json=as_json, signal=Signal(run, name, data))


@click.command("request")
@run_argument()
@click.argument("name", metavar="NAME", type=Utf8String())
@click.argument("content", metavar="[JSON]", required=False)
@click.option("--id", type=Utf8String(), metavar="ID", help="An idempotency key: a repeat gets the first reply.")
@timeout_option(
    "60s", "How long to wait for the reply (default: 60s). A plain number is in seconds.", show_default=False
)
@start_option
@params_option
@location_options
def request(
    run: str,
    name: str,
    content: str | None,
    id: str | None,
    seconds: float,
    flow: str | None,
    params: str | None,
    location: Location,
) -> int:
    """Send the request NAME to the async flow of RUN, and print its reply as JSON.

    The exit code is 1 if the flow rejects the request, and 3 if it has not replied in time.

    An interrupted run is resumed, and continues until it waits again.
    """
    import trio

    if seconds <= 0:
        raise UsageError("--timeout must be greater than zero")
    operation = Request(run, name, _read(content, "request"), id or secrets.token_hex(8))
    start = _start(flow, params)
    check = _stale_check(location, is_approval=False)

    async def body(engine: Service) -> int:
        run_id = await _send(engine, operation, start, check)
        if await resume_interrupted(engine, run_id):
            note(f"run {run_id} was interrupted: resuming it")
        with trio.move_on_after(seconds) as scope:
            reply = await _wait_for_reply(engine, run_id, operation.id, location)
        if scope.cancelled_caught:
            note(f"run {run_id} has not replied in {seconds:g} s; repeat the request with --id {operation.id}")
            run = await engine.summary(run_id)
            if parse_reason(run.reason).subkind == "needs_keys":
                note(f"it was restored, and is paused: {choose_keys_hint(run_id)}")
            elif run.is_parked:
                note(f"it is parked: see `graft inbox{location.flags}`")
            elif run.paused == MANUAL:
                note(f"it is paused: see `graft inbox{location.flags}`")
            return exit_codes.WAITING
        if reply.status == "replied":
            out_json(reply.value)
        while not engine.is_remote and _is_busy(await engine.summary(run_id)):  # noqa: ASYNC110 - exiting would stop its steps
            await trio.sleep(POLL_SECONDS)
        reply.result()
        return exit_codes.SUCCEEDED

    return call_service(location, body)


async def _wait_for_reply(engine: Service, run_id: str, id: str, location: Location) -> ReplyView:
    """Wait for a reply, and report once if the run parks. The wait continues, since an operator may repair the run."""
    while (reply := await engine.reply(run_id, id, PARKED_POLL_SECONDS)).status == "pending":
        if (await engine.summary(run_id)).is_parked:
            note(f"waiting for run {run_id}, which is parked: see `graft inbox{location.flags}`")
            note(f"the request is kept; if you stop waiting, repeat it with --id {id}")
            return await wait_for_reply(engine, run_id, id)
    return reply


def _is_busy(run: RunSummary) -> bool:
    return run.status not in FINAL and run.waiting is None and not run.paused


def _is_json(text: str) -> bool:
    try:
        read_json(text)
    except ValueError:
        return False
    return not os.path.exists(text)


def _read(content: str | None, noun: str = "signal") -> Any:
    try:
        return None if content is None else read_json(content)
    except ValueError as error:
        raise UsageError(f"the {noun} payload is not JSON: {error}", hint="""write a string as '"text"'""") from None
