"""`graft pause`, `graft unpause`, `graft choose-keys` and `graft cancel`."""

from __future__ import annotations

from collections.abc import Sequence

import click
from attrs import evolve

from graft.api import exit_codes
from graft.api.operations import Cancel, ChooseKeys, Pause, Unpause
from graft.api.protocol import Service
from graft.cli.options.cluster import call_service
from graft.cli.options.common import reason_option
from graft.cli.options.location import location_options
from graft.cli.options.run_filters import Selector, json_option, reject_bulk_options, selector_options
from graft.cli.options.runs import RunName, StepName, run_argument, runs_argument
from graft.cli.render.terminal import note
from graft.errors import ErrorCode, RunConflict, UsageError
from graft.plan.calls import KEY_CHOICES
from graft.plan.named_queues import check_queue
from graft.reasons import parse_reason
from graft.statuses import FINAL, MANUAL
from graft.use_cases.connections.data_directory import find_step
from graft.use_cases.connections.interrupts import Interrupts
from graft.use_cases.connections.location import Location
from graft.use_cases.operations.runs import check_cancellable, check_pausable, find_target, resolve_run_id


def apply_to_runs(
    operation: type[Pause | Unpause], runs: Sequence[str], reason: str, location: Location, verb: str
) -> int:
    """Apply an operation to every run, or to none if one of them is not active."""
    run_ids: list[str] = []  # resolved once, so that `last` means the same run after a reconnect

    async def body(engine: Service) -> None:
        if not run_ids:
            run_ids[:] = dict.fromkeys([await resolve_run_id(engine, run) for run in runs])
            for run_id in run_ids:
                await check_pausable(engine, run_id, location.flags)
        while run_ids:
            await engine.submit(operation(run_ids[0], reason=reason))
            note(f"{verb} {run_ids.pop(0)}")

    return call_service(location, body)


@click.command("pause")
@runs_argument(required=False)
@selector_options("unfinished run")
@reason_option()
@json_option
@location_options
def pause(runs: tuple[str, ...], selector: Selector, reason: str, as_json: bool, location: Location) -> int:
    """Stop starting new steps in a run. Running steps finish normally.

    RUN is an id, an id prefix, `@ALIAS` or `last`. The run's timeouts are suspended while it is paused, but those of
    approvals and signals keep counting, as do sleeps and deadlines such as `fail_after`. Continue with `graft unpause`,
    or with `graft resume` to also wait for the result.

    Instead of RUN, select many runs as in `graft cancel`. That pauses only existing runs. To hold a queue's later tasks
    too, use `graft queue pause`.
    """
    if not selector.is_bulk(has_runs=bool(runs)):
        reject_bulk_options({"--json": as_json})
        return apply_to_runs(Pause, runs, reason, location, "paused")

    from graft.cli.bulk import act_on_matching
    from graft.use_cases.bulk.actions import pause_action

    for queue in selector.filters.queue:
        check_queue(queue)
        note(
            f"this pauses only existing tasks; to hold later ones too, use `graft queue pause {queue}{location.flags}`"
        )
    return act_on_matching(pause_action(reason), selector, location, as_json=as_json)


@click.command("unpause")
@runs_argument(required=False)
@click.option(
    "--reviewed",
    "is_reviewed",
    is_flag=True,
    help="Continue every run in the namespace that a restore or a forced failover paused for review. "
    "First cancel those whose steps were undone.",
)
@selector_options("run that a user paused")
@reason_option()
@json_option
@location_options
def unpause(
    runs: tuple[str, ...], is_reviewed: bool, selector: Selector, reason: str, as_json: bool, location: Location
) -> int:
    """Continue a paused run without waiting for it.

    RUN is an id, an id prefix, `@ALIAS` or `last`. If the run's process has exited, use `graft resume` instead.

    Instead of RUN, select many runs as in `graft cancel`. Runs that are paused for review are selected only with
    --reviewed, which does not ask unless you add filters.
    """
    if is_reviewed and runs:
        raise UsageError("specify either runs or --reviewed")
    if not is_reviewed and not selector.is_bulk(has_runs=bool(runs)):
        reject_bulk_options({"--json": as_json})
        return apply_to_runs(Unpause, runs, reason, location, "unpaused")

    from graft.cli.bulk import act_on_matching
    from graft.use_cases.bulk.actions import unpause_action

    is_direct = not selector.is_given
    if_empty = "no runs to unpause; only --reviewed selects those that are paused for review"
    if is_reviewed:
        selector = evolve(selector, hooks=True)
        if_empty = "no run is paused for review" if is_direct else "no matching run is paused for review"
    else:
        for queue in selector.filters.queue:
            check_queue(queue)
            note(f"this unpauses only single tasks; a paused queue needs `graft queue resume {queue}{location.flags}`")
    action = unpause_action(reason, reviewed=is_reviewed)
    return act_on_matching(action, selector, location, as_json=as_json, is_direct=is_direct, if_empty=if_empty)


@click.command("choose-keys")
@click.argument("keys", type=click.Choice(KEY_CHOICES))
@click.argument("runs", metavar="[RUN...]", nargs=-1, type=RunName())
@click.option("--all", "is_all", is_flag=True, help="Choose for every restored run of the namespace that needs it.")
@click.option("--force", is_flag=True, help="Replace an earlier choice.")
@reason_option()
@location_options
def choose_keys(keys: str, runs: tuple[str, ...], is_all: bool, force: bool, reason: str, location: Location) -> int:
    """Choose the idempotency keys of a run whose next keys may have been used.

    If a retry gives a map without `each_key` other records, the run pauses and names them. Choose `old` if they are
    changed versions of the earlier records, or `new` if they are new work.

    After a restore or a forced failover, an async run pauses before it acts on a signal or a request.
    Choose `old` if you repeat the lost messages in their order, so that their effects are not duplicated. Otherwise
    choose `new`, so that a new message is not taken for a lost one. You can choose before a message arrives.
    """
    if is_all == bool(runs):
        raise UsageError("specify either runs or --all")
    remaining: list[str] = []  # Resolved once, so that `last` means the same run after a reconnect.

    async def body(engine: Service) -> int:
        if not remaining and is_all:
            restored = (run for run in await engine.live() if parse_reason(run.reason).subkind != "needs_item_keys")
            remaining.extend(run.run_id for run in restored)
        elif not remaining:
            remaining.extend(dict.fromkeys([await resolve_run_id(engine, run) for run in runs]))
        chosen = 0
        code = exit_codes.SUCCEEDED
        while remaining:
            try:
                await engine.submit(ChooseKeys(remaining[0], keys, reason, force))
            except RunConflict as error:
                # `--all` tries every live run, so one that needs no choice is not an error.
                if not (is_all and error.code in (ErrorCode.NO_KEYS_TO_CHOOSE, ErrorCode.KEYS_ALREADY_CHOSEN)):
                    note(f"error: {error.message}")
                    code = exit_codes.FAILED
            else:
                note(f"chose {keys} keys for {remaining[0]}")
                chosen += 1
            del remaining[0]  # only now, so that a reconnect repeats the run that was in progress
        if chosen and not engine.is_remote:
            note(f"without a server, `graft resume RUN{location.flags}` continues a run")
        elif not chosen and code == exit_codes.SUCCEEDED:
            note("no run needs a choice of keys")
        return code

    return call_service(location, body)


@click.command("cancel")
@run_argument(required=False)
@click.argument("step_name", metavar="[STEP]", required=False, type=StepName())
@selector_options("unfinished run")
@reason_option()
@click.option(
    "--json", "as_json", is_flag=True, help="Print events and the result, or each selected run, as JSON Lines."
)
@location_options
def cancel(
    run: str | None, step_name: str | None, selector: Selector, reason: str, as_json: bool, location: Location
) -> int:
    """Cancel a run and wait for its `finally` steps. With STEP, cancel only that step.

    RUN is an id, an id prefix, `@ALIAS` or `last`. STEP is a path such as `pick[1]/pack`, and can also be written as
    `RUN/STEP`. An undo can be cancelled only after it has given up, and its step then counts as not undone. Exits with
    0 if the cancellation succeeds.

    Instead of RUN, select many unfinished runs with the filters of `graft runs`, or with --all. The command previews
    them, and asks before it cancels them. Without a terminal or with --json, it only previews them, unless you pass
    --yes. Runs that start after the preview are spared. It is safe to interrupt the command and to repeat it.
    """
    if not selector.is_bulk(has_runs=run is not None):
        assert run is not None
        return cancel_one(run, step_name, reason, location, as_json=as_json)

    from graft.cli.bulk import act_on_matching
    from graft.use_cases.bulk.actions import cancel_action

    return act_on_matching(cancel_action(reason), selector, location, as_json=as_json)


def cancel_one(run: str, step_name: str | None, reason: str, location: Location, *, as_json: bool) -> int:
    """Cancel a step, or cancel a run and follow its clean-up. Return the exit code."""
    from graft.cli.session import attach_to_run, resume_if_interrupted, run_with_service

    # `body` is called again if the owner of the data directory exits, and must then only follow the clean-up.
    submitted: list[str] = []  # holds the run id once the cancellation is accepted

    async def body(engine: Service) -> int:
        if not submitted:
            view, step = await find_target(engine, run, step_name)
            run_id = view.run_id
            if view.status in FINAL:
                raise RunConflict(f"run {run_id} has already finished: {view.status}")
            step_path = None if step is None else find_step(view, step)
            if step_path is not None:
                check_cancellable(view, step_path)
            await engine.submit(Cancel(run_id, reason=reason, path=step_path))
            if step_path is not None:
                verb = "unpause" if view.paused == MANUAL and engine.is_remote else "resume"
                is_suspended = view.paused and (await engine.summary(run_id)).status not in FINAL
                rest = "" if not is_suspended else f"; `graft {verb} {run_id}{location.flags}` continues the rest"
                note(f"cancelled {step_path} of run {run_id}{rest}")
                return exit_codes.SUCCEEDED
            submitted.append(run_id)
        else:
            await resume_if_interrupted(engine, submitted[0])  # let its `finally` steps run
        code = await attach_to_run(engine, submitted[0], interrupts, as_json=as_json, wait=True, flags=location.flags)
        if code == exit_codes.WAITING:
            note(f"the cancellation is recorded, but run {submitted[0]} has yet to finish its clean-up")
        return exit_codes.SUCCEEDED if code == exit_codes.CANCELLED else code

    with Interrupts() as interrupts:
        return run_with_service(location, interrupts, body)
