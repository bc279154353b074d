"""Routes that preview and retry runs, on their own version of a flow or on another deployed one."""

from __future__ import annotations

from typing import Annotated, Final

import trio
from attrs import Factory, evolve, frozen
from msgspec import Meta

from graft.api.deployments import MAX_VERSION_NUMBER
from graft.api.operations import Retry
from graft.api.protocol import RunReader, Service
from graft.api.repairs import StaleCheck, check_question
from graft.api.run_query import combine_filters
from graft.errors import GraftError
from graft.use_cases.bulk.actions import retry_action
from graft.use_cases.bulk.runner import (
    DONE,
    LEFT_TO_STARTER,
    REFUSED,
    SKIPPED,
    BulkOperation,
    RunResult,
    select_runs,
)
from graft.use_cases.explanations.run_filter import ended_before_filter
from graft.use_cases.repairs.planner import Planner, carry_out
from graft.use_cases.repairs.retries import preview_on_version
from graft.use_cases.repairs.retry_preview import RetryPreview
from graft.web.problems import to_problem
from graft.web.records import Cursor, decode_cursor, encode_cursor
from graft.web.routes.operations import (
    ACT,
    MAX_BULK_RUNS,
    BulkFailure,
    BulkRequest,
    BulkResult,
    Digest,
    Generation,
    Since,
    StalePolicy,
    StepPath,
    bulk_failure,
    for_each_run,
    stale_check,
)
from graft.web.routes.runs import (
    MAX_TIMESTAMP,
    RunFilters,
    RunNumber,
    naming_parameters,
)
from graft.web.routing import Call, Route
from graft.web.version_files import open_planner

COUNTED_PAGES: Final = 5

TargetVersion = Annotated[
    int,
    Meta(
        ge=0,
        le=MAX_VERSION_NUMBER,
        description="The deployed version to upgrade to, or 0 for the current one. By default, a run keeps its own.",
    ),
]
Force = Annotated[bool, Meta(description="Retry despite the `refusal` of the preview.")]
Unsuccessful = Annotated[
    bool, Meta(description="Also select cancelled runs, and failures that are dismissed, handled or superseded.")
]
RunIds = Annotated[tuple[str, ...], Meta(max_length=MAX_BULK_RUNS, description="A run. Repeat it for each one.")]


@frozen
class RetryRequest:
    """A retry of the whole run, or a rerun from the step at `path`."""

    path: StepPath | None = None
    reason: str = ""
    version: TargetVersion | None = None
    force: Force = False
    on_stale: StalePolicy | None = None
    generation: Generation = 0
    since: Since | None = None
    digest: Digest = ""


@frozen
class BulkRetryRequest(BulkRequest):
    """A retry of several runs independently. `version` refers to the flow of each, and the tables are by id."""

    version: TargetVersion | None = None
    force: Force = False
    on_stale: StalePolicy | None = None
    generations: dict[str, Generation] = Factory(dict)
    digests: dict[str, Digest] = Factory(dict)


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


@frozen
class FailureGroup:
    """The number of matching runs of one flow with the same status and type of error."""

    name: str
    status: str
    error_type: str
    count: int


@frozen
class RetryMatches:
    """A part of the runs that a retry would select. Only a null `next_cursor` marks the last part.

    Attributes:
        groups: Their numbers, largest first.
        ended_before: The time just after the last of them ended, or 0. Pass the maximum of all parts to the retry.
        changed_variables: The names of the environment variables that a retry would change for any of them.
    """

    count: int
    groups: list[FailureGroup]
    ended_before: int
    next_cursor: str | None
    changed_variables: list[str]


@frozen(kw_only=True)
class RetryMatchingRequest(RunFilters):
    """A retry of the failing runs that match the filters.

    Attributes:
        ended_before: Runs that end at this time (Unix ms) or later are spared, such as those that fail again.
        cursor: The `next_cursor` of the previous response.
    """

    ended_before: Annotated[int, Meta(ge=1, le=MAX_TIMESTAMP)]
    unsuccessful: Unsuccessful = False
    cursor: Cursor = ""
    reason: str = ""
    version: TargetVersion | None = None
    force: Force = False
    on_stale: StalePolicy | None = None


@frozen
class RetryMatchingResult:
    """The outcome for a part of the matching runs. Repeat the request with `next_cursor` until that is null.

    Attributes:
        skipped: The runs that changed during the request.
        left_to_starter: The runs that are retried only together with the failed run that started and awaited them.
        run_ids: The runs in `succeeded` and `failed`, which the audit log names.
    """

    succeeded: list[str]
    failed: list[BulkFailure]
    skipped: list[str]
    left_to_starter: list[str]
    run_ids: list[str]
    next_cursor: str | None


async def get_retry_preview(
    call: Call,
    reader: RunReader,
    run_id: str,
    path: StepPath | None = None,
    version: TargetVersion | None = None,
    on_stale: StalePolicy | None = None,
) -> RetryPreview:
    """Show which steps a retry, or a rerun from `path`, would run again, and whether another version is current."""
    async with open_planner(stale_check(call, on_stale)) as planner:
        return await _preview(call, reader, planner, Retry(run_id, path), version)


async def get_bulk_retry_preview(
    call: Call,
    reader: RunReader,
    run_id: RunIds,
    version: TargetVersion | None = None,
    on_stale: StalePolicy | None = None,
) -> BulkRetryPreview:
    """Show what a retry of several runs would do."""
    items, failed = [], []
    async with open_planner(stale_check(call, on_stale)) as planner:
        for id in dict.fromkeys(run_id):
            try:
                items.append(RunRetryPreview(id, await _preview(call, reader, planner, Retry(id), version)))
            except GraftError as error:
                failed.append(BulkFailure(id, to_problem(error), is_blocked=False))
            await trio.lowlevel.checkpoint()  # a reader in this process never yields
    return BulkRetryPreview(items, failed)


async def _preview(call: Call, reader: RunReader, planner: Planner, retry: Retry, version: int | None) -> RetryPreview:
    preview = await preview_on_version(reader, await planner.plan(reader, retry, version))
    return evolve(preview, changed_variables=call.backend.changed_variables(call.caller, [retry.run_id]))


async def retry_run(call: Call, service: Service, run_id: str, body: RetryRequest) -> None:
    """Retry the unsuccessful steps of a run. With `path`, also rerun that step and those that depend on it.

    With `version`, the run is upgraded in the same operation, with the checks and permissions of `graft upgrade`.
    """
    await check_question(service, run_id, body.path or "", body.since)
    retry = Retry(run_id, body.path, body.reason, body.force, generation=body.generation)
    async with open_planner(stale_check(call, body.on_stale)) as planner:
        await _retry(service, planner, retry, body.version, body.digest)


async def retry_runs(call: Call, service: Service, body: BulkRetryRequest) -> BulkResult:
    """Retry several runs, optionally on another version."""
    async with open_planner(stale_check(call, body.on_stale)) as planner:

        async def retry(run_id: str) -> None:
            request = Retry(run_id, None, body.reason, body.force, generation=body.generations.get(run_id, 0))
            await _retry(service, planner, request, body.version, body.digests.get(run_id, ""))

        return await for_each_run(service, body.run_ids, retry)


async def _retry(service: Service, planner: Planner, retry: Retry, version: int | None, digest: str) -> None:
    await carry_out(service, await planner.plan(service, retry, version, is_shown=bool(digest)), digest)


async def count_retry_matching(
    call: Call,
    reader: RunReader,
    filters: RunFilters,
    unsuccessful: Unsuccessful = False,
    cursor: Cursor = "",
) -> RetryMatches:
    """Count the failing runs that match the filters, up to 1000 at a time."""
    action = retry_action("", Planner(StaleCheck()), unsuccessful=unsuccessful)
    below = decode_cursor(cursor, RunNumber)
    with naming_parameters():
        selection = await select_runs(reader, action, filters.query(), below, COUNTED_PAGES)
    groups = [FailureGroup(*group, count) for group, count in selection.counts.most_common()]
    names = call.backend.changed_variables(call.caller, selection.runs)
    return RetryMatches(len(selection.runs), groups, selection.ended_before, encode_cursor(selection.below), names)


async def retry_matching(call: Call, service: Service, body: RetryMatchingRequest) -> RetryMatchingResult:
    """Retry the failing runs that match the filters, up to 200 at a time. It is safe to repeat a request."""
    results: list[RunResult] = []
    async with open_planner(stale_check(call, body.on_stale)) as planner:
        action = retry_action(
            body.reason, planner, version=body.version, force=body.force, unsuccessful=body.unsuccessful
        )
        with naming_parameters():
            query = body.query()
            query = evolve(query, where=combine_filters(ended_before_filter(body.ended_before), query.where))
            selection = await select_runs(service, action, query, decode_cursor(body.cursor, RunNumber), max_pages=1)
        await BulkOperation(selection).apply(service, results.append)

    def run_ids(*outcomes: str) -> list[str]:
        return [result.run_id for result in results if result.outcome in outcomes]

    return RetryMatchingResult(
        succeeded=run_ids(DONE),
        failed=[bulk_failure(result.run_id, result.error) for result in results if result.error is not None],
        skipped=run_ids(SKIPPED),
        left_to_starter=run_ids(LEFT_TO_STARTER),
        run_ids=run_ids(DONE, REFUSED),
        next_cursor=encode_cursor(selection.below),
    )


ROUTES = (
    Route("GET", "/runs/{run_id}/retry-preview", get_retry_preview, "Workflows/Get"),
    Route("POST", "/runs/{run_id}/retry", retry_run, ACT),
    Route("GET", "/bulk/retry-preview", get_bulk_retry_preview, "Workflows/Get"),
    Route("POST", "/bulk/retry", retry_runs, ACT),
    Route("GET", "/bulk/retry-matching", count_retry_matching, "Workflows/List"),
    Route("POST", "/bulk/retry-matching", retry_matching, ACT),
)
