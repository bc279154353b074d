"""A FLOW argument that names a deployed flow. It is looked up during argument parsing, for its params."""

from __future__ import annotations

import os
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

import click
from attrs import evolve

from graft.api.deployed_flows import candidate_start, deployed_start
from graft.cli.options.location import NAMES, parse_location
from graft.cli.read_session import read
from graft.cli.render.terminal import warn
from graft.errors import Denied, RunConflict, UnknownFlow, UnknownRun, UsageError
from graft.namespaces import validate_namespace
from graft.plan.apps import split_app_base
from graft.programs.flow_files import find_flow
from graft.use_cases.connections.current_namespace import NAMESPACE_VARIABLE, current_namespace
from graft.use_cases.connections.location import Location

if TYPE_CHECKING:
    from graft.api.protocol import RunReader
    from graft.api.starts import Start
    from graft.use_cases.repairs.selection import Selection
    from graft_dsl import Compiled


def find_deployed(ctx: click.Context, args: list[str], name: str) -> tuple[Start, Start | None]:
    """Look up a flow, and its version in an app's candidate, at the location that `args` select. Raises UsageError."""
    options = [param for param in ctx.command.params if param.name in (*NAMES, "run_id")]
    parser = click.Command(ctx.command.name, params=options, add_help_option=False)
    with parser.make_context(None, list(args), ignore_unknown_options=True, allow_extra_args=True) as early:
        selected, early.params["namespace"] = early.params["namespace"], current_namespace()
        location, run_id = parse_location(early, early.params), early.params["run_id"]
    if ctx.resilient_parsing and location.is_remote:
        raise UsageError("shell completion does not contact a cluster")

    async def read_versions(reader: RunReader) -> tuple[Start, Start | None]:
        start = await deployed_start(reader, name, {}, run_id)
        return start, await candidate_start(reader, start)

    look_up = partial(read_deployed, name=name, body=read_versions)
    if selected == location.namespace:
        return look_up(location)
    with suppress(UsageError, UnknownFlow, Denied):  # the flag may belong to a param of the flow
        start, candidate = look_up(location)
        if _has_namespace_param(start):
            return start, candidate
    start, candidate = look_up(evolve(location, namespace=validate_namespace(selected)))
    if _has_namespace_param(start):
        raise UsageError(f"--namespace is a parameter of the flow {name}", hint=f"set {NAMESPACE_VARIABLE}={selected}")
    return start, candidate


def _has_namespace_param(start: Start) -> bool:
    return any(param.name == "namespace" for param in start.plan.root.params)


def load_current(location: Location, name: str) -> Compiled:
    """Return the current version of a deployed flow. Raises UsageError."""
    from graft_dsl import Compiled

    start = read_deployed(location, name, lambda reader: deployed_start(reader, name, {}))
    return Compiled(start.plan, Path(start.base), declared=None)


def read_deployed[T](location: Location, name: str, body: Callable[[RunReader], Coroutine[Any, Any, T]]) -> T:
    """Run `body`, which looks up `name`. Where nothing is deployed, report `name` as a mistyped file instead."""

    async def look_up(reader: RunReader) -> T:
        try:
            return await body(reader)
        except UnknownFlow as error:
            hint = error.hint
        if not await reader.deployments():
            find_flow(name)
        raise UnknownFlow(f"there is no file or deployed flow {name}", hint=hint)

    if not location.is_remote and not os.path.isdir(location.data):
        find_flow(name)
    return read(location, look_up)


async def check_new_run(reader: RunReader, start: Start, run_id: str, params: dict[str, Any]) -> None:
    """If the run is new, check that `start` is still the current version, and its path params. Raises UsageError."""
    from graft.use_cases.flows.deployments import check_path_params

    if split_app_base(str(start.base)) is not None:
        return  # The engine gives the run to whichever release is current.
    with suppress(UnknownRun):
        await reader.summary(run_id)
        return
    current = (await reader.deployment(start.plan.name)).content
    if (current.plan, current.base) != (start.plan, start.base):
        raise RunConflict(f"{start.plan.name} was redeployed while this command was starting", hint="run it again")
    for text in await check_path_params(reader, start.plan, current.base, params):
        warn(text)


async def select_deployed(reader: RunReader, flow: Compiled, params: dict[str, Any], **options: Any) -> Selection:
    """Select the nodes for --from or --only, comparing the earlier run with the deployed files."""
    from graft.use_cases.flows.deployments import flow_directory
    from graft.use_cases.repairs.selection import select

    with TemporaryDirectory(prefix="graft-") as scratch:
        base = await flow_directory(reader, str(flow.base), Path(scratch))
        options["sees_files"] &= not base.is_relative_to(scratch)
        return await select(reader, flow.plan, params, base=base, **options)
