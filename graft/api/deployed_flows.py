"""Packaging a compiled flow as a deployed version, and starting one by name.

Its files are bundled even for a local data directory, so that editing them does not change a deployed version.
"""

from __future__ import annotations

import math
import secrets
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Any, Protocol

from attrs import evolve

from graft.api.bundle_contents import BundleContents, collect_files, single_file
from graft.api.bundles import absolute_base, bundle_base, reads_files
from graft.api.deployments import CANDIDATE_VERSION, Deploy
from graft.api.operations import Request, Resume, Signal
from graft.api.protocol import RunReader, Service
from graft.api.starts import Message, Start, with_queueing
from graft.api.validation import accepts_params, validate_alias
from graft.errors import ErrorCode, RunConflict, UnknownFlow, UnknownRun
from graft.plan import Plan
from graft.plan.apps import split_app_base
from graft.plan.deployment import DeclaredSchedule, DeclaredTrigger, RunRetention
from graft.plan.peers import ALIAS_PREFIX
from graft.plan.queueing import DEFAULT_QUEUEING, Queueing
from graft.statuses import INTERRUPTED
from graft.usercode.environments.flow_base import with_flow_file


class CompiledFlow(Protocol):
    """The part of `graft_dsl.Compiled` that is deployed."""

    @property
    def plan(self) -> Plan: ...
    @property
    def base(self) -> Path: ...
    @property
    def path(self) -> Path | None: ...
    @property
    def schedules(self) -> tuple[DeclaredSchedule, ...]: ...
    @property
    def triggers(self) -> tuple[DeclaredTrigger, ...]: ...
    @property
    def retention(self) -> RunRetention: ...


def package_flow(flow: CompiledFlow, *, bundle: bool = True) -> tuple[Deploy, BundleContents]:
    """Return the request that deploys a flow, and the files to send before it. This blocks. Raises UsageError.

    Without `bundle`, runs use the flow's directory, and only the flow file is stored, for display.
    """
    from graft.api.repositories import identify_repository  # lazy: a start by name needs no subprocess

    directory = flow.base.resolve()
    file = flow.path.parent.resolve() / flow.path.name if flow.path and flow.path.is_file() else None
    name = file.name if file else ""
    if bundle and reads_files(flow.plan):
        contents = collect_files(directory, flow.plan, file)
        if file and file.is_relative_to(directory):
            name = str(PurePosixPath(contents.subdirectory, file.relative_to(directory)))
    else:
        contents = single_file(file) if file else BundleContents((), {}, "", (), (), ())
    digest = contents.digest
    source = bundle_base(digest, name) if any(entry.path == name for entry in contents.files) else ""
    if bundle:
        base = bundle_base(digest, contents.subdirectory)
    else:
        base = with_flow_file(absolute_base(directory), file) if file else absolute_base(directory)
    plan = identify_repository(flow.plan, directory)
    return Deploy(plan, base, source, flow.schedules, flow.triggers, flow.retention), contents


async def deployed_start(reader: RunReader, name: str, params: Mapping[str, Any], run_id: str | None = None) -> Start:
    """Return the request that starts the current version of a flow. Raises UnknownFlow.

    If `run_id` is a run of that flow, its version is used instead, so that a start can be repeated after a deploy.
    That excludes a run that was started with `--up-to`, whose plan is only a part of the flow.

    The name is resolved to an ordinary `Start`, so the rules for run ids, secrets and environments apply unchanged.
    """
    content = await _accepting_version(reader, name, params)
    with suppress(UnknownRun):
        if run_id and (run := await reader.get(run_id, brief=True, summarize=True)).name == name and not run.plan.up_to:
            return Start(run.plan, params, run.flow_base, run_id)
    return Start(content.plan, params, content.base, run_id)


async def _accepting_version(reader: RunReader, name: str, params: Mapping[str, Any]) -> Deploy:
    """Return the current version of a flow, unless only the candidate of its app has the flow or accepts the params."""
    try:
        current = (await reader.deployment(name)).content
    except UnknownFlow:
        return (await reader.deployment(name, CANDIDATE_VERSION)).content
    if params and split_app_base(current.base) and not accepts_params(current.plan, params):
        with suppress(UnknownFlow):
            candidate = (await reader.deployment(name, CANDIDATE_VERSION)).content
            if accepts_params(candidate.plan, params):
                return candidate
    return current


async def candidate_start(reader: RunReader, start: Start) -> Start | None:
    """Return a start of the same flow on its app's candidate, if there is one."""
    if split_app_base(str(start.base)):
        with suppress(UnknownFlow):
            candidate = (await reader.deployment(start.plan.name, CANDIDATE_VERSION)).content
            return evolve(start, plan=candidate.plan, base=candidate.base)
    return None


def has_params(plan: Plan, names: Iterable[str]) -> bool:
    """Return whether a flow declares all these params. This chooses a release before their values are converted."""
    return {param.name for param in plan.root.params}.issuperset(names)


async def submit_with_start(
    service: Service,
    operation: Signal | Request,
    flow: str,
    params: Mapping[str, Any],
    *,
    queueing: Queueing = DEFAULT_QUEUEING,
    wait_seconds: float = math.inf,
    on_wait: Callable[[str], None] = lambda run_id: None,
) -> str:
    """Send a signal or a request, and start its run from a deployed flow in the same commit if it does not exist.

    If the operation is for `@NAME`, a run with that alias is started unless an unfinished one has it. Should that run
    have closed the signal, this calls `on_wait` with its id, and waits up to `wait_seconds` to start the next.

    Returns:
        The id of the run that has the message.
    """
    operation = evolve(operation, id=operation.id or secrets.token_hex(8))
    message = Message(operation.name, operation.data, operation.id, isinstance(operation, Request))
    if operation.run_id.startswith(ALIAS_PREFIX):
        start = with_queueing(await deployed_start(service, flow, params), queueing)
        alias = validate_alias(operation.run_id.removeprefix(ALIAS_PREFIX))
        start = evolve(start, alias=alias, message=message, wait_seconds=wait_seconds)
        run_id = await _start_by_alias(service, start, on_wait)
        if (await service.summary(run_id)).is_interrupted:
            await service.submit(evolve(operation, run_id=run_id))  # This is a duplicate, for the reason below.
        return run_id

    start = with_queueing(await deployed_start(service, flow, params, operation.run_id), queueing)
    try:
        await service.summary(operation.run_id)
    except UnknownRun:
        start = evolve(start, message=message)
    await service.start_run(start)  # for an existing run, this only checks its flow and params
    if start.message is None:
        await service.submit(operation)  # a front end may resume the run, or give it an environment
    return operation.run_id


async def _start_by_alias(service: Service, start: Start, on_wait: Callable[[str], None]) -> str:
    """Perform a start with a message. If it has to wait for an interrupted run to finish, resume that first."""
    try:
        return await service.start_run(evolve(start, wait_seconds=0))
    except RunConflict as error:
        if error.code != ErrorCode.SIGNAL_CLOSED:
            raise
    run = await service.summary(ALIAS_PREFIX + start.alias)
    on_wait(run.run_id)
    if run.paused == INTERRUPTED:
        try:
            await service.submit(Resume(run.run_id))
        except RunConflict:
            if (await service.summary(run.run_id)).paused == INTERRUPTED:  # noqa: ASYNC120 - or another sender did it
                raise
    return await service.start_run(start)
