"""`graft flows`: list, show, roll back and remove deployed flows."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

import click
from attrs import asdict

from graft.api.deployments import DECLARED_SCHEDULES, MAX_VERSION_NUMBER, DeploymentView
from graft.api.json_records import schedule_record
from graft.api.protocol import RunReader, Service
from graft.cli.commands.inspection.schedule import describe_schedule, format_timing, json_option, warn_if_no_scheduler
from graft.cli.options.cluster import call_service
from graft.cli.options.location import location_options
from graft.cli.options.stale import stale_option
from graft.cli.read_session import read, read_or_stale, run_async
from graft.cli.render.deployments import (
    HEAD,
    HEAD_WITH_APP,
    deployment_lines,
    deployment_record,
    flow_record,
    flow_row,
    version_change_lines,
)
from graft.cli.render.styles import print_lines
from graft.cli.render.table import print_table
from graft.cli.render.terminal import note, out, out_json, warn
from graft.errors import UsageError
from graft.formatting import join_names
from graft.use_cases.connections.location import Location
from graft.use_cases.connections.stored_runs import query_deliveries
from graft.use_cases.explanations.deployment_changes import read_source, replacement_warnings, version_changes
from graft.use_cases.explanations.health import flow_failures
from graft.use_cases.operations.schedules import broken_schedules_warning

VERSION = click.IntRange(1, MAX_VERSION_NUMBER)
SCHEDULER_HINT = "start one with `graft deploy FLOW --detach` or `graft serve`"

name_argument = click.argument("name", metavar="NAME")


class _ListByDefault(click.Group):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        is_bare = not args or (args[0].startswith("-") and args[0] not in ctx.help_option_names)
        return super().parse_args(ctx, ["ls", *args] if is_bare and not ctx.resilient_parsing else args)


@click.group("flows", cls=_ListByDefault)
def command() -> None:
    """Manage deployed flows. Without a command, list them."""


@command.command("ls")
@stale_option
@json_option
@location_options
def ls(stale: bool, as_json: bool, location: Location) -> None:
    """List deployed flows with their current versions."""
    flows = read_or_stale(location, lambda reader: reader.deployments(), stale=stale, quiet=as_json)
    if as_json:
        for flow in flows:
            out_json(flow_record(flow) | ({"stale": True} if stale else {}))
    elif not flows:
        note("no deployed flows; add one with `graft deploy FLOW`")
    else:
        with_app = any(flow.app for flow in flows)
        head = HEAD_WITH_APP if with_app else HEAD
        print_table(head, [flow_row(flow, with_app=with_app) for flow in flows], shrink_column=len(head) - 1)
        if any(flow.schedule_count or flow.trigger_count for flow in flows):
            warn_if_no_scheduler(location, SCHEDULER_HINT)


@command.command("show")
@name_argument
@click.option("--version", type=VERSION, metavar="N", help="Show this version instead of the current one.")
@click.option("--source", is_flag=True, help="Print the flow file as it was deployed.")
@json_option
@location_options
def show(name: str, version: int | None, source: bool, as_json: bool, location: Location) -> None:
    """Show a flow's params, schedules, triggers and versions."""

    async def body(reader: RunReader) -> DeploymentView:
        deployment = await reader.deployment(name, version or 0)
        if deployment.has_webhooks and not location.is_remote:
            deployment = run_async(partial(query_deliveries, location.data, location.namespace, deployment))
        await (_print_source if source else _print_flow)(reader, deployment, as_json)
        return deployment

    flow = read(location, body).summary
    if (flow.schedule_count or flow.trigger_count) and not (source or as_json):
        warn_if_no_scheduler(location, SCHEDULER_HINT)


async def _print_source(reader: RunReader, deployment: DeploymentView, as_json: bool) -> None:
    source = await read_source(reader, deployment)
    if as_json:
        out_json({"type": "source", **asdict(source)})
    elif source.text is None:
        raise UsageError(f"{source.path} is too large to print, or is not UTF-8")
    else:
        out(source.text.removesuffix("\n"))


async def _print_flow(reader: RunReader, deployment: DeploymentView, as_json: bool) -> None:
    name = deployment.summary.name
    active = await reader.schedules(name, DECLARED_SCHEDULES)
    listed = next((flow for flow in await reader.deployments() if flow.name == name), deployment.summary)
    dynamic = max(0, listed.schedule_count - deployment.summary.schedule_count)
    failed = [run.run_id for run in await flow_failures(reader, name)]
    if as_json:
        records = list(map(schedule_record, active))
        status = {"active_schedules": records, "dynamic_schedule_count": dynamic, "failing_runs": failed}
        out_json(deployment_record(deployment) | status)
    elif deployment.number == deployment.summary.version:
        lines = list(map(describe_schedule, active))
        if dynamic:
            lines.append(f"{dynamic} created by programs; see `graft schedule ls --flow {name}`")
        print_lines(deployment_lines(deployment, lines))
        if failed:
            print_lines([[], [("Failing", "bold")], [(f"  {join_names(failed)}", "red")]])
    else:
        declared = [f"{schedule.name}: {format_timing(schedule)}" for schedule in deployment.content.schedules]
        print_lines(deployment_lines(deployment, declared))


@command.command("rollback")
@name_argument
@click.option("--to", "version", type=VERSION, metavar="N", help="Activate this version, which may be a newer one.")
@click.option("--reason", metavar="TEXT", default="", help="A note to record with your name.")
@location_options
def rollback(name: str, version: int | None, reason: str, location: Location) -> int:
    """Return to the version that the current one replaced.

    Its files, schedules and triggers are restored too. Active runs keep their version.
    """

    async def activate(service: Service, current: DeploymentView) -> None:
        target = await service.deployment(name, version or current.rollback_target())
        broken = await broken_schedules_warning(service, name, target.number)
        await service.activate_version(name, target.number, reason)
        if target.number == current.number:
            out(f"{name} is already at version {current.number}")
        else:
            out(f"{name} is now at version {target.number}, replacing version {current.number}")
            print_lines(version_change_lines(await version_changes(service, current.content, target.content)))
            for text in replacement_warnings(current, target.content):
                warn(text)
            if broken:
                warn(f"{broken}; see `graft schedule ls --flow {name} --state broken{location.flags}`")
            for schedule in await service.schedules(name, DECLARED_SCHEDULES):
                note(f"schedule {describe_schedule(schedule)}")

    return _change(location, name, activate)


@command.command("rm")
@name_argument
@location_options
def rm(name: str, location: Location) -> int:
    """Remove a flow's versions, schedules and triggers. Its runs are not affected."""

    async def remove(service: Service, _: DeploymentView) -> None:
        await service.remove_deployment(name)
        note(f"removed {name}")

    return _change(location, name, remove)


def _change(location: Location, name: str, change: Callable[[Service, DeploymentView], Awaitable[None]]) -> int:
    """Call `change` with the deployment as it was at first, even if a lost connection makes the call repeat."""
    before: DeploymentView | None = None

    async def body(service: Service) -> None:
        nonlocal before
        before = before or await service.deployment(name)
        await change(service, before)

    return call_service(location, body)
