"""Routes that preview and retry runs, on their own version of a flow or on another deployed one."""

from __future__ import annotations

from typing import Annotated

import trio
from attrs import frozen
from msgspec import Meta

from graft.api.deployments import MAX_VERSION_NUMBER
from graft.api.protocol import RunReader, Service
from graft.errors import GraftError
from graft.use_cases.analysis.retry_preview import RetryPreview, read_for_retry
from graft.use_cases.analysis.stale_steps import read_stale_in_retry
from graft.use_cases.retries import FindStale, find_target, preview_on_version, submit_retry
from graft.web.problems import to_problem
from graft.web.routes.operations import ACT, MAX_BULK_RUNS, BulkFailure, BulkRequest, BulkResult, StepPath, for_each_run
from graft.web.routing import Route
from graft.web.version_files import open_version_files

TargetVersion = Annotated[
    int,
    Meta(
        ge=0,
        le=MAX_VERSION_NUMBER,
        description="The deployed version to upgrade to, or 0 for the current one. By default, a run keeps its own.",
    ),
]
Force = Annotated[
    bool, Meta(description="Retry an async flow although its cleanup may have reversed a step that is kept.")
]
RunIds = Annotated[tuple[str, ...], Meta(max_length=MAX_BULK_RUNS, description="A run. Repeat it for each one.")]


@frozen
class RetryRequest:
    """A retry of the whole run, or a rerun from the step at `path`."""

    path: StepPath | None = None
    reason: str = ""
    version: TargetVersion | None = None
    force: Force = False


@frozen
class BulkRetryRequest(BulkRequest):
    """A retry of several runs independently. `version` refers to the flow of each."""

    version: TargetVersion | None = None
    force: Force = False


@frozen
class RunRetryPreview:
    """The effect of a retry on one run."""

    run_id: str
    preview: RetryPreview


@frozen
class BulkRetryPreview:
    """The effect of a bulk retry on each run, in the order of the request. `failed` has those that would reject it."""

    items: list[RunRetryPreview]
    failed: list[BulkFailure]


async def get_retry_preview(
    reader: RunReader, run_id: str, path: StepPath | None = None, version: TargetVersion | None = None
) -> RetryPreview:
    """Show which steps a retry, or a rerun from `path`, would run again, and whether another version is current."""
    async with open_version_files(reader) as find_stale:
        return await _preview(reader, run_id, path, version, find_stale)


async def get_bulk_retry_preview(
    reader: RunReader, run_id: RunIds, version: TargetVersion | None = None
) -> BulkRetryPreview:
    """Show what a retry of several runs would do."""
    items, failed = [], []
    async with open_version_files(reader) as find_stale:
        for id in dict.fromkeys(run_id):
            try:
                items.append(RunRetryPreview(id, await _preview(reader, id, None, version, find_stale)))
            except GraftError as error:
                failed.append(BulkFailure(id, to_problem(error), is_blocked=False))
            await trio.lowlevel.checkpoint()  # a reader in this process never yields
    return BulkRetryPreview(items, failed)


async def _preview(
    reader: RunReader, run_id: str, path: str | None, version: int | None, find_stale: FindStale
) -> RetryPreview:
    run = await read_for_retry(reader, run_id, path)
    target = None if version is None else await find_target(reader, run, path, version, find_stale)
    return await preview_on_version(reader, run, path, target)


async def retry_run(service: Service, run_id: str, body: RetryRequest) -> None:
    """Retry the unsuccessful steps of a run. With `path`, also rerun that step and those that depend on it.

    With `version`, the run is upgraded in the same operation, with the checks and permissions of `graft upgrade`.
    """
    async with open_version_files(service) as find_stale:
        await _retry(service, run_id, body, find_stale)


async def retry_runs(service: Service, body: BulkRetryRequest) -> BulkResult:
    """Retry several runs, optionally on another version."""
    request = RetryRequest(None, body.reason, body.version, body.force)
    async with open_version_files(service) as find_stale:
        return await for_each_run(service, body.run_ids, lambda run_id: _retry(service, run_id, request, find_stale))


async def _retry(service: Service, run_id: str, request: RetryRequest, find_stale: FindStale) -> None:
    target = None
    if request.version is not None:
        run = await read_for_retry(service, run_id, request.path)
        target = await find_target(service, run, request.path, request.version, find_stale)
    stale = await read_stale_in_retry(service, run_id, request.path) if target is None else None
    await submit_retry(service, run_id, request.path, request.reason, target, force=request.force, stale=stale)


ROUTES = (
    Route("GET", "/runs/{run_id}/retry-preview", get_retry_preview, "Workflows/Get"),
    Route("POST", "/runs/{run_id}/retry", retry_run, ACT),
    Route("GET", "/bulk/retry-preview", get_bulk_retry_preview, "Workflows/Get"),
    Route("POST", "/bulk/retry", retry_runs, ACT),
)
