"""The commands that continue an existing run: `graft resume`, `retry`, `resolve` and `upgrade`."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import click
from attrs import evolve

from graft.api import exit_codes
from graft.api.operations import Resume
from graft.app.analysis.upgrade_preview import describe_upgrade
from graft.app.data_directory import find_step
from graft.app.flows.bundles import prepare_base
from graft.app.flows.executors import choose_executor
from graft.app.flows.loading import compile_flow, is_deployed_name
from graft.app.interrupts import Interrupts
from graft.app.location import Location
from graft.app.recovery import (
    check_upgrade,
    find_stale_steps,
    preview_resolution,
    preview_upgrade,
    resolve_step,
    upgrade_run,
)
from graft.app.retries import prepare_retry, submit_retry
from graft.app.runs import choose_run_to_resume, describe_resume, last_event, resolve_run_id
from graft.cli.options.common import SingleUseOption, outside_option, reason_option
from graft.cli.options.location import location_options
from graft.cli.options.runs import StepName, bundle_option, continuing_options, run_argument
from graft.cli.options.verbosity import Verbosity, verbosity_options
from graft.cli.read_session import read
from graft.cli.render.terminal import note, warn
from graft.errors import UsageError
from graft.plan.calls import is_async
from graft.statuses import FINAL, MANUAL

if TYPE_CHECKING:
    from graft.api.protocol import RunReader, Service
    from graft_dsl import Compiled


force_option = click.option(
    "--force", is_flag=True, help="Retry an async flow although its cleanup may have reversed a step that is kept."
)


@click.command("resume")
@run_argument(required=False)
@continuing_options
@verbosity_options
@location_options
def resume(
    run: str | None, plan_only: bool, no_wait: bool, as_json: bool, location: Location, verbosity: Verbosity
) -> int:
    """Continue an interrupted run (default: the newest) and wait for it to finish.

    Finished steps are not repeated. Attempts that were lost with the process restart, and do not count against the
    retry limit. Exit codes and Ctrl-C work as in `graft run`.

    A paused run is resumed only if you name it. If its process is still alive, `graft unpause` continues it without
    waiting.
    """
    with Interrupts() as interrupts:
        if plan_only:
            for line in read(location, lambda source: _preview(source, run)):
                note(line)
            return exit_codes.SUCCEEDED
        from graft.cli.session import attach_to_run, run_with_service

        chosen: list[str] = []

        async def body(engine: Service) -> int:
            is_first = not chosen
            if is_first:
                chosen.append(await choose_run_to_resume(engine, run, note))
            view, since = await engine.get(chosen[0]), None
            if view.paused == MANUAL and not is_first:
                pass  # it was paused while this command waited
            elif view.status not in FINAL and view.paused:
                verbosity.announce(describe_resume(view))
                since = await last_event(engine, view.run_id)
                await engine.submit(Resume(view.run_id))
            elif view.status not in FINAL:
                note(f"run {view.run_id} is already running")
            return await attach_to_run(
                engine,
                view.run_id,
                interrupts,
                as_json=as_json,
                wait=not no_wait,
                since=since,
                flags=location.flags,
                verbosity=verbosity,
            )

        return run_with_service(location.accepting_environment(), interrupts, body)


async def _preview(source: RunReader, run: str | None) -> list[str]:
    return describe_resume(await source.get(await choose_run_to_resume(source, run, note)))


@click.command("retry")
@run_argument()
@click.argument("step", metavar="[STEP]", required=False, type=StepName())
@click.option(
    "--from",
    "from_node",
    cls=SingleUseOption,
    type=StepName(),
    metavar="NODE",
    help="Rerun NODE (a path) and everything downstream of it.",
)
@click.option("--failed", is_flag=True, help="Rerun the steps that did not succeed (the default).")
@click.option("--upgrade", is_flag=True, help="Use the current deployed version of the run's flow.")
@force_option
@reason_option()
@continuing_options
@verbosity_options
@location_options
def retry(
    run: str,
    step: str | None,
    from_node: str | None,
    failed: bool,
    upgrade: bool,
    force: bool,
    reason: str,
    plan_only: bool,
    no_wait: bool,
    as_json: bool,
    location: Location,
    verbosity: Verbosity,
) -> int:
    """Rerun the steps of RUN that did not succeed, and wait for it to finish. Successful steps are kept.

    RUN is an id, an id prefix or `last`. `RUN STEP` and `RUN/STEP` are short for `RUN --from STEP`. In an unfinished
    run, only steps that gave up can be retried. The run keeps its version unless you pass --upgrade; `graft upgrade`
    moves it to a flow file. Exit codes and Ctrl-C work as in `graft run`.
    """
    if from_node is not None and failed:
        raise UsageError("--from and --failed are mutually exclusive")
    if "/" in run and step is None:
        run, _, step = run.partition("/")
    if step is not None:
        if from_node is not None or failed:
            raise UsageError(f"the step is already given as {step}", hint="omit --from and --failed")
        from_node = step
    prepare = partial(prepare_retry, run=run, step=from_node, upgrade=upgrade, flags=location.flags)
    with Interrupts() as interrupts:
        if plan_only:
            for line in read(location, prepare).description:
                note(line)
            return exit_codes.SUCCEEDED
        from graft.cli.session import attach_to_run, resume_if_interrupted, run_with_service

        opened: list[str] = []  # holds the run id once the retry is accepted

        async def body(engine: Service) -> int:
            since: int | None = None
            if not opened:
                prepared = await prepare(engine)
                verbosity.announce(prepared.description)
                since = await last_event(engine, prepared.run_id)
                await submit_retry(engine, prepared.run_id, prepared.path, reason, prepared.target, force=force)
                opened.append(prepared.run_id)
            else:
                await resume_if_interrupted(engine, opened[0])
            return await attach_to_run(
                engine,
                opened[0],
                interrupts,
                as_json=as_json,
                wait=not no_wait,
                since=since,
                flags=location.flags,
                verbosity=verbosity,
            )

        return run_with_service(location.accepting_environment(), interrupts, body)


@click.command("resolve")
@run_argument()
@click.argument("step_name", metavar="[STEP]", required=False, type=StepName())
@click.option("--did/--did-not", "did", default=None, help="Whether the step took effect.")
@click.option("--result", metavar="JSON", help="With --did: the result to pass to dependent steps.")
@click.option(
    "--remaining",
    is_flag=True,
    help="With --did-not, after a restore or forced failover: all steps that are not known to have started.",
)
@reason_option()
@continuing_options
@verbosity_options
@location_options
def resolve(
    run: str,
    step_name: str | None,
    did: bool | None,
    result: str | None,
    remaining: bool,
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
    """
    if did is None:
        raise UsageError("specify whether the step took effect", hint="--did or --did-not")
    if remaining and (did or result or step_name):
        raise UsageError("--remaining requires --did-not, and takes no STEP or --result")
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
                await resolve_step(engine, run_id, path, had_effect=did, result=result, reason=reason)
                verbosity.announce([intention])  # only now, because the engine may reject it
                if warning:
                    note(warning)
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


@click.command("upgrade")
@run_argument()
@click.option(
    "--to", "target", cls=SingleUseOption, required=True, metavar="FLOW", help="The changed flow, as for `graft run`."
)
@click.option(
    "--keep",
    multiple=True,
    metavar="NODE",
    help="Treat NODE (a path) as unchanged and keep its result. May be repeated.",
)
@click.option("--executor", metavar="NAME", help="Move the remaining steps to this executor, as in `graft run`.")
@click.option(
    "--from",
    "from_node",
    cls=SingleUseOption,
    type=StepName(),
    metavar="NODE",
    help="In a finished run, also rerun NODE (a path), as in `graft retry`.",
)
@force_option
@reason_option()
@continuing_options
@outside_option
@bundle_option
@verbosity_options
@location_options
def upgrade(
    run: str,
    target: str,
    keep: tuple[str, ...],
    executor: str | None,
    from_node: str | None,
    force: bool,
    reason: str,
    plan_only: bool,
    no_wait: bool,
    as_json: bool,
    allow_outside: bool,
    no_bundle: bool,
    location: Location,
    verbosity: Verbosity,
) -> int:
    """Move RUN to a changed flow and wait for it to finish.

    Unchanged steps keep their results or keep running. Changed steps that have started are rerun, along with their
    dependents. An async flow first replays its history with the new code, which may change only what follows.
    The run can be active, paused, waiting or finished. Exit codes and Ctrl-C work as in `graft run`.
    """
    is_deployed = is_deployed_name(target)
    compiled = _load_target(location, target, allow_outside=allow_outside, no_bundle=no_bundle)
    compiled = evolve(compiled, plan=choose_executor(compiled.plan, executor))
    with Interrupts() as interrupts:
        if plan_only and not from_node and not any(map(is_async, compiled.plan.blocks)):  # a replay needs a worker
            return _print_preview(location, run, compiled, keep)
        from graft.app.analysis.upgrade_files import stale_warning
        from graft.app.flows.validated_params import plan_for_cluster
        from graft.cli.session import attach_to_run, run_with_service

        moved: list[str] = []  # holds the run id once the upgrade is accepted

        async def body(engine: Service) -> int:
            since: int | None = None
            if not moved:
                run_id = await resolve_run_id(engine, run)
                view = await engine.get(run_id)
                path = None if from_node is None else find_step(await engine.get(run_id, around=from_node), from_node)
                stale = await find_stale_steps(engine, view, compiled, keep)
                rerun = [f"  also runs again: {path}, and what followed it"] if path else []
                verbosity.announce([*describe_upgrade(view, compiled.plan, keep, stale.reasons), *rerun])
                for change in stale.kept:
                    note(stale_warning(change, run_id, location.flags))
                since = await last_event(engine, run_id)
                placed = evolve(compiled, plan=choose_executor(compiled.plan, executor or view.plan.executor))
                base = str(compiled.base)
                if not is_deployed:
                    base = str(await prepare_base(engine, placed, location, note, no_bundle=no_bundle))
                plan = await plan_for_cluster(engine, compiled.plan, warn)
                if plan_only:
                    await check_upgrade(engine, run_id, plan, base, keep, path=path, force=force)
                    note("the new code matches the run's history")
                    return exit_codes.SUCCEEDED
                ignored = await upgrade_run(engine, run_id, plan, base, keep, stale, reason, path=path, force=force)
                for change in ignored:
                    note(stale_warning(change, run_id, location.flags))
                moved.append(run_id)
            summary = await engine.summary(moved[0])
            if summary.is_interrupted:  # resume only now, so that nothing runs under the old plan
                await engine.submit(Resume(moved[0]))
            elif summary.paused == MANUAL:
                note(f"run {moved[0]} is still paused: `graft resume {moved[0]}{location.flags}` continues it")
                return exit_codes.SUCCEEDED
            attach = partial(attach_to_run, as_json=as_json, wait=not no_wait, since=since, verbosity=verbosity)
            return await attach(engine, moved[0], interrupts, flags=location.flags)

        return run_with_service(location, interrupts, body)


def _print_preview(location: Location, run: str, compiled: Compiled, keep: tuple[str, ...]) -> int:
    for line in read(location, lambda source: preview_upgrade(source, run, compiled, keep, location.flags)):
        note(line)
    return exit_codes.SUCCEEDED


def _load_target(location: Location, name: str, *, allow_outside: bool, no_bundle: bool) -> Compiled:
    """Compile a flow file, or load the current version of a deployed flow."""
    if not is_deployed_name(name):
        return compile_flow(name, allow_outside=allow_outside)
    from graft.cli.options.deployed_flow import load_current

    compiled = load_current(location, name)
    if no_bundle:
        raise UsageError("--no-bundle needs a flow file, not the name of a deployed flow")
    return compiled
