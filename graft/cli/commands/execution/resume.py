"""The commands that continue an existing run: `graft resume`, `retry` and `resolve`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import click

from graft.api import exit_codes
from graft.api.operations import Redo, Resume, Retry
from graft.api.protocol import RunReader, Service, last_event
from graft.cli.options.common import node_option, reason_option
from graft.cli.options.location import location_options
from graft.cli.options.run_filters import Selector, ended_before_option, reject_bulk_options, selector_options
from graft.cli.options.runs import StepName, continuing_options, digest_option, force_option, run_argument, stale_option
from graft.cli.options.verbosity import Verbosity, verbosity_options
from graft.cli.read_session import read
from graft.cli.render.terminal import note, warn
from graft.cli.repairs import make_planner, note_digest, plan_with_user
from graft.errors import UnknownRun, UsageError
from graft.formatting import join_names
from graft.statuses import FINAL, MANUAL
from graft.use_cases.connections.data_directory import find_step, has_owner
from graft.use_cases.connections.interrupts import Interrupts
from graft.use_cases.connections.location import Location
from graft.use_cases.cooperation.related_runs import RelatedRuns
from graft.use_cases.operations.runs import choose_run_to_resume, describe_resume, resolve_run_id
from graft.use_cases.repairs.recovery import conversion_warning, preview_resolution, resolve_step

if TYPE_CHECKING:
    from graft.api.repairs import OnStale
    from graft.api.runs import RunSummary


@click.command("resume")
@run_argument(required=False)
@stale_option
@digest_option
@continuing_options
@verbosity_options
@location_options
def resume(
    run: str | None,
    stale: OnStale | None,
    plan_digest: str,
    plan_only: bool,
    no_wait: bool,
    as_json: bool,
    location: Location,
    verbosity: Verbosity,
) -> int:
    """Continue an interrupted run (default: the newest) and wait for it to finish.

    Finished steps are not repeated. Attempts that were lost with the process restart, and do not count against the
    retry limit. Stale steps are treated as in `graft retry`. Exit codes and Ctrl-C work as in `graft run`.
    A run that is already running is only followed, so Ctrl-C does not cancel it.

    The interrupted runs that it has started or waits for are resumed too. If it has finished, the command waits for
    the runs that it started instead.

    A paused run is resumed only if you name it. If its process is still alive, `graft unpause` continues it without
    waiting.
    """
    with Interrupts() as interrupts:
        if plan_only:
            read(location, lambda source: _preview(source, run, stale, location))
            return exit_codes.SUCCEEDED
        from graft.cli.session import attach_to_run, resume_other_runs, run_with_service, settle_stale_steps

        may_ask = not (as_json or plan_digest)
        chosen: list[str] = []
        watched: list[str] = []  # holds the run id if this command has found it running

        async def body(engine: Service) -> int:
            is_first = not chosen
            if is_first:
                chosen.append(await choose_run_to_resume(engine, run, note))
            view, since = await engine.get(chosen[0]), None
            attach = partial(
                attach_to_run, as_json=as_json, wait=not no_wait, flags=location.flags, verbosity=verbosity
            )
            if view.status in FINAL and (
                started := await RelatedRuns(engine).descendants([view.run_id], view.started_at)
            ):
                await resume_other_runs(engine, view.run_id)
                return await _follow_started(engine, view, started, interrupts, attach)
            if view.paused == MANUAL and not is_first:
                pass  # it was paused while this command waited
            elif view.status not in FINAL and view.paused:
                since = await last_event(engine, view.run_id)
                if is_first:  # A run that only changes its owner is not held up.
                    await settle_stale_steps(engine, view.run_id, location, stale, may_ask=may_ask, digest=plan_digest)
                verbosity.announce(describe_resume(await engine.get(view.run_id)))
                await engine.submit(Resume(view.run_id))
            elif view.status not in FINAL:
                if is_first:
                    watched.append(view.run_id)
                if watched:
                    note(f"run {view.run_id} is already running; following it (Ctrl-C detaches)")
            await resume_other_runs(engine, view.run_id)
            return await attach(engine, view.run_id, interrupts, since=since, only_watches=bool(watched))

        return run_with_service(location.accepting_environment(), interrupts, body)


async def _follow_started(
    engine: Service,
    starter: RunSummary,
    runs: list[RunSummary],
    interrupts: Interrupts,
    attach: Callable[[Service, str, Interrupts], Awaitable[int]],
) -> int:
    """Follow a finished run's descendants in turn, including later ones. Return the first exit code that is not 0."""
    codes: dict[str, int] = {}
    while runs:
        for run in runs:
            with suppress(UnknownRun):  # It has finished, and was removed.
                codes[run.run_id] = await attach(engine, run.run_id, interrupts)
            if interrupts.count:
                return codes.get(run.run_id, exit_codes.INTERRUPTED)
        unfinished = await RelatedRuns(engine).descendants([starter.run_id], starter.started_at)
        runs = [run for run in unfinished if run.run_id not in codes]
    return next(filter(None, codes.values()), exit_codes.SUCCEEDED)


async def _preview(source: RunReader, run: str | None, policy: OnStale | None, location: Location) -> None:
    """Describe a resume, and raise the error with which it would be refused."""
    from graft.use_cases.repairs.stale_steps import describe_changes, retry_warnings
    from graft.use_cases.run_environment.checks import preview_warnings

    view = await source.get(await choose_run_to_resume(source, run, note))
    lines = [] if view.status in FINAL else describe_resume(view)
    plan = await make_planner(location, policy if view.paused else "keep").plan(source, Resume(view.run_id))
    stale = plan.stale
    lines += (f"  stale, so it runs again: {text}" for text in describe_changes(stale.rerun))
    lines += (f"warning: {text}" for text in retry_warnings(stale.kept, view.run_id, location.flags))
    if view.status not in FINAL:
        lines += (f"warning: {text}" for text in await preview_warnings(source, location, view.run_id, "resume"))
    descendants = await RelatedRuns(source).descendants([view.run_id], view.started_at)
    if started := [other.run_id for other in descendants if other.is_interrupted]:
        lines.append(f"resume the runs that {view.run_id} started: {join_names(started)}")
    for line in lines:
        note(line)
    plan.check()
    if view.status not in FINAL and view.paused:
        note_digest(plan.preview.digest)


@click.command("retry")
@run_argument(required=False)
@click.argument("step", metavar="[STEP]", required=False, type=StepName())
@node_option("--from", "from_node", help="Rerun NODE (a path) and everything downstream of it.")
@click.option("--failed", is_flag=True, help="Rerun the steps that did not succeed (the default).")
@click.option("--upgrade", is_flag=True, help="Use the current deployed version of the run's flow.")
@selector_options("failing run")
@ended_before_option
@click.option(
    "--unsuccessful",
    is_flag=True,
    help="With filters: also select cancelled runs, and failures that are dismissed, handled or superseded.",
)
@click.option(
    "--redo", is_flag=True, help="With --flow and --ran-on: rewind the runs to before their first call on that release."
)
@click.option(
    "--repeat", multiple=True, metavar="TASK", help="With --redo: allow it to discard the results of TASK. Repeatable."
)
@stale_option
@force_option
@digest_option
@reason_option()
@continuing_options
@verbosity_options
@location_options
def retry(
    run: str | None,
    step: str | None,
    from_node: str | None,
    failed: bool,
    upgrade: bool,
    selector: Selector,
    unsuccessful: bool,
    redo: bool,
    repeat: tuple[str, ...],
    stale: OnStale | None,
    force: bool,
    plan_digest: str,
    reason: str,
    plan_only: bool,
    no_wait: bool,
    as_json: bool,
    location: Location,
    verbosity: Verbosity,
) -> int:
    """Rerun the steps of RUN that did not succeed, and wait for it to finish. Successful steps are kept.

    RUN is an id, an id prefix, `@ALIAS` or `last`. `RUN STEP` and `RUN/STEP` are short for `RUN --from STEP`. In an
    unfinished run, only steps that gave up can be retried. The run keeps its version unless you pass --upgrade; `graft
    upgrade` moves it to a flow file, and is needed if that file has changed the failed step. Exit codes and Ctrl-C work
    as in `graft run`.

    A successful step whose files or variables have changed is stale. It runs again if that repeats only cached and
    pure steps. Otherwise a terminal asks, and elsewhere the retry stops unless --stale decides. Only --from repeats a
    step that is `once` or has an undo.

    A failed run that RUN has started is retried too, when RUN awaits its result again.

    Instead of RUN, select many failing runs as in `graft cancel`, or with --waiting the unfinished ones whose steps
    gave up. Each is retried once, even if it fails again meanwhile. The command waits for them only if no other process
    runs them.

    --redo continues the runs of a faulty release on the current one, if they have failed or cannot replay. It skips a
    run that would lose a finished step, unless that is pure, cached or named by --repeat.
    """
    if repeat and not redo:
        raise UsageError("--repeat requires --redo")
    if redo and not (selector.filters.flow and selector.filters.ran_on and run is None):
        hint = "to redo one run, add --where \"id == 'RUN'\""
        raise UsageError("--redo requires --flow and --ran-on, and takes no RUN", hint=hint)
    if selector.is_bulk(has_runs=run is not None):
        _reject_single_run_options({"--from": from_node, "--no-wait": no_wait, "--plan-digest": plan_digest or None})
        if unsuccessful and selector.waiting:
            raise UsageError("--waiting selects unfinished runs, so it excludes --unsuccessful")
        if redo:
            request = Redo("", selector.filters.ran_on or "", repeat, reason, force=force)
            return _redo_matching(
                request, selector, location, unsuccessful=unsuccessful, plan_only=plan_only, as_json=as_json
            )
        return _retry_matching(
            selector,
            reason,
            location.accepting_environment(),
            stale,
            upgrade=upgrade,
            force=force,
            unsuccessful=unsuccessful,
            plan_only=plan_only,
            as_json=as_json,
        )
    assert run is not None
    reject_bulk_options({"--unsuccessful": unsuccessful})
    if from_node is not None and failed:
        raise UsageError("--from and --failed are mutually exclusive")
    if "/" in run and step is None:
        run, _, step = run.partition("/")
    if step is not None:
        if from_node is not None or failed:
            raise UsageError(f"the step is already given as {step}", hint="omit --from and --failed")
        from_node = step
    from graft.use_cases.repairs.planner import carry_out
    from graft.use_cases.repairs.retries import describe_planned_retry
    from graft.use_cases.run_environment.checks import preview_warnings

    version = 0 if upgrade else None

    async def read_request(reader: RunReader) -> Retry:
        run_id = await resolve_run_id(reader, run)
        path = None if from_node is None else find_step(await reader.get(run_id, around=from_node), from_node)
        return Retry(run_id, path, reason, force, generation=(await reader.summary(run_id)).generation)

    async def preview(reader: RunReader) -> None:
        plan = await make_planner(location, stale).plan(reader, await read_request(reader), version)
        description = await describe_planned_retry(reader, plan, location.flags)
        for line in description.lines:
            note(line)
        for text in (*description.warnings, *await preview_warnings(reader, location, plan.run.run_id, "retry")):
            warn(text)
        plan.check()
        note_digest(plan.preview.digest)

    with Interrupts() as interrupts:
        if plan_only:
            read(location, preview)
            return exit_codes.SUCCEEDED
        from graft.cli.session import attach_to_run, resume_if_interrupted, run_with_service

        opened: list[tuple[str, str]] = []  # holds the run id and the upgrade command once the retry is accepted

        async def body(engine: Service) -> int:
            since: int | None = None
            if not opened:
                request = await read_request(engine)
                may_ask = not (as_json or plan_digest)
                plan = await plan_with_user(
                    lambda planner: planner.plan(engine, request, version), location, stale, may_ask=may_ask
                )
                plan.check(plan_digest)
                description = await describe_planned_retry(engine, plan, location.flags)
                verbosity.announce(description.lines)
                since = await last_event(engine, plan.run.run_id)
                await carry_out(engine, plan)
                for text in description.warnings:
                    warn(text)
                opened.append((plan.run.run_id, description.upgrade_command))
            else:
                await resume_if_interrupted(engine, opened[0][0])
            run_id, upgrade_command = opened[0]
            return await attach_to_run(
                engine,
                run_id,
                interrupts,
                as_json=as_json,
                wait=not no_wait,
                since=since,
                flags=location.flags,
                verbosity=verbosity,
                upgrade_command=upgrade_command,
            )

        return run_with_service(location.accepting_environment(), interrupts, body)


def _reject_single_run_options(options: Mapping[str, object]) -> None:
    for option, value in options.items():
        if value not in (None, False):
            raise UsageError(f"{option} applies to a single run, not to filters", hint="omit it, or name one RUN")


def _redo_matching(
    request: Redo, selector: Selector, location: Location, *, unsuccessful: bool, plan_only: bool, as_json: bool
) -> int:
    from graft.cli.bulk import act_on_matching
    from graft.cli.options.cluster import call_service
    from graft.use_cases.bulk.actions import redo_action
    from graft.use_cases.bulk.unreplayable import find_unreplayable

    query = selector.filters.query(hooks=selector.hooks, live=True)
    unreplayable = set[str]()

    async def replay(service: Service) -> None:
        unreplayable.update(await find_unreplayable(service, location, query, warn))

    location = location.accepting_environment()
    if location.is_remote or has_owner(location.data):  # Otherwise the app has no worker that could replay a run.
        call_service(location, replay)
    action = redo_action(request, unreplayable, unsuccessful=unsuccessful)
    if_empty = f"no run with a step on release {request.release} is failing, or is known not to replay"
    return act_on_matching(action, selector, location, as_json=as_json, plan_only=plan_only, if_empty=if_empty)


def _retry_matching(
    selector: Selector,
    reason: str,
    location: Location,
    policy: OnStale | None,
    *,
    upgrade: bool,
    force: bool,
    unsuccessful: bool,
    plan_only: bool,
    as_json: bool,
) -> int:
    from graft.cli.bulk import act_on_matching
    from graft.use_cases.bulk.actions import retry_action
    from graft.use_cases.repairs.planner import Planner
    from graft.use_cases.run_environment.checks import stale_check

    if_empty = ""
    if not (unsuccessful or selector.waiting):
        if_empty = (
            "no failing runs to retry; --unsuccessful adds the cancelled, dismissed, handled and superseded ones, "
            "and --waiting selects unfinished ones"
        )
    with TemporaryDirectory(prefix="graft-") as scratch:
        action = retry_action(
            reason,
            Planner(stale_check(location, policy), Path(scratch)),
            version=0 if upgrade else None,
            force=force,
            unsuccessful=unsuccessful,
            live=selector.waiting,
            flags=location.flags,
        )
        return act_on_matching(action, selector, location, as_json=as_json, plan_only=plan_only, if_empty=if_empty)


@click.command("resolve")
@run_argument(required=False)
@click.argument("step_name", metavar="[STEP]", required=False, type=StepName())
@click.option("--did/--did-not", "answers", multiple=True, default=(), help="Whether the step took effect.")
@click.option("--result", metavar="JSON", help="With --did: the result to pass to dependent steps.")
@click.option(
    "--remaining",
    is_flag=True,
    help="With --did-not, after a restore or forced failover: all steps that are not known to have started.",
)
@selector_options("suspect run")
@reason_option()
@continuing_options
@verbosity_options
@location_options
def resolve(
    run: str | None,
    step_name: str | None,
    answers: tuple[bool, ...],
    result: str | None,
    remaining: bool,
    selector: Selector,
    reason: str,
    plan_only: bool,
    no_wait: bool,
    as_json: bool,
    location: Location,
    verbosity: Verbosity,
) -> int:
    """Record whether STEP took effect, then wait for the run to finish.

    Use this for an uncertain step (one with `effect = "once"` that was lost, stopped or disconnected), or for a step
    that gave up, such as an undo. --did marks it as succeeded, and --did-not reruns it. STEP is a path such as
    `pick[1]/pack`, and can also be written as `RUN/STEP`. Exit codes and Ctrl-C work as in `graft run`.

    If the inbox lists a finished step that may have taken effect, this records the answer for `graft retry` to follow.

    After a restore or a forced failover, select many suspect runs instead of RUN, as in `graft cancel`. That covers
    only the steps that are not known to have started, and takes no --result. --did then applies only to enqueued tasks
    that need no result, and --did-not applies to a flow only if --flow names it.
    """
    if not answers:
        raise UsageError("specify whether the step took effect", hint="--did or --did-not")
    if len(set(answers)) > 1:
        raise UsageError("--did and --did-not are mutually exclusive", hint="--did skips the step; --did-not runs it")
    did = answers[0]
    if remaining and (did or result or step_name):
        raise UsageError("--remaining requires --did-not, and takes no STEP or --result")
    if selector.is_bulk(has_runs=run is not None):
        from graft.cli.bulk import act_on_matching
        from graft.use_cases.bulk.actions import resolve_action

        _reject_single_run_options({"--result": result, "--no-wait": no_wait})
        action = resolve_action(reason, had_effect=did, names_flow=bool(selector.filters.flow), flags=location.flags)
        if_empty = (
            f"no suspect runs to resolve; `graft inbox{location.flags}` lists steps that are known to have started"
        )
        return act_on_matching(action, selector, location, as_json=as_json, plan_only=plan_only, if_empty=if_empty)
    assert run is not None
    with Interrupts() as interrupts:
        if plan_only:
            preview = read(location, lambda source: preview_resolution(source, run, step_name, did, result, remaining))
            note("\n".join(filter(None, preview[2:])))
            return exit_codes.SUCCEEDED
        from graft.cli.session import attach_to_run, resume_if_interrupted, run_with_service

        submitted: list[str] = []  # holds the run id once the resolution is accepted

        async def body(engine: Service) -> int:
            if not submitted:
                run_id, path, intention, warning = await preview_resolution(
                    engine, run, step_name, did, result, remaining
                )
                has_finished = (await engine.get(run_id, brief=True)).status in FINAL
                await resolve_step(engine, run_id, path, had_effect=did, result=result, reason=reason)
                verbosity.announce([intention])  # only now, because the engine may reject it
                if warning:
                    note(warning)
                if did and (warning := await conversion_warning(engine, run_id, path)):
                    note(warning)
                if has_finished:
                    return exit_codes.SUCCEEDED
                submitted.append(run_id)
            else:
                await resume_if_interrupted(engine, submitted[0])
            return await attach_to_run(
                engine,
                submitted[0],
                interrupts,
                as_json=as_json,
                wait=not no_wait,
                flags=location.flags,
                verbosity=verbosity,
            )

        return run_with_service(location, interrupts, body)
