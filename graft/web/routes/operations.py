"""Routes that change runs. Each responds once the change is durable, without waiting for the steps to react."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Annotated, Any, Final, Literal

import msgspec
import trio
from attrs import Factory, field, frozen
from msgspec import Meta

from graft.api import operations
from graft.api.deployed_flows import submit_with_start
from graft.api.protocol import RunReader, Service, run_id_of, with_run_id
from graft.api.repairs import OnStale, RepairPreview, StaleCheck, check_question
from graft.errors import ErrorCode, GraftError, RunConflict
from graft.use_cases.operations.messages import refuse_misspelled_keys
from graft.use_cases.repairs.client_repairs import check_outputs
from graft.use_cases.repairs.planner import Planner, carry_out
from graft.web.problems import Problem, to_problem
from graft.web.records import CheckKeys, ReasonRequest, StartIfAbsent
from graft.web.routing import Call, Route

ACT: Final = "Workflows/Act"
MAX_BULK_RUNS: Final = 200
BULK_CONCURRENCY: Final = 16
BLOCKING_CODES: Final = (ErrorCode.KEY_HELD, ErrorCode.ALIAS_HELD)
CLOSED_SECONDS: Final = 30.0  # for a run that has closed a signal to finish

StepPath = Annotated[str, Meta(min_length=1, description="The path of a step, such as `deploy/upload[2]`.")]
StalePolicy = Annotated[
    OnStale,
    Meta(description="What to do about finished steps whose files or variables have changed, as with `--stale`."),
]
Digest = Annotated[
    str, Meta(description="That of the preview that you saw. If the plan has changed, the result is a conflict.")
]
Generation = Annotated[
    int, Meta(ge=0, description="The run's generation as you saw it. If it has moved on, the result is a conflict.")
]
Since = Annotated[
    int, Meta(description="That of the inbox item that you saw. If the step has moved on, the result is a conflict.")
]


@frozen
class TargetRequest:
    """A request that applies to the step at `path`, or to the whole run without one."""

    path: StepPath | None = None
    reason: str = ""


@frozen
class ResumeRequest:
    """A request to continue a run."""

    on_stale: StalePolicy | None = None
    digest: Digest = ""


@frozen
class DismissRequest:
    """A request to dismiss a run. If `problems_digest` is no longer the run's, the result is a conflict."""

    reason: str = ""
    problems_digest: str = ""


@frozen
class ResolveRequest:
    """The outcome of an uncertain step. `result` is its result, if it did take effect."""

    path: StepPath
    answer: Literal["did", "did_not"]
    result: Any = None
    reason: str = ""
    since: Since | None = None


@frozen
class ApproveRequest:
    """An approval.

    Attributes:
        data: A value for each field of the approval's form.
        on_stale: With `keep`, approve although another run has overwritten an output of this one.
    """

    path: StepPath
    data: Any = None
    reason: str = ""
    since: Since | None = None
    on_stale: OnStale | None = None


@frozen
class RejectRequest:
    """The rejection of an approval or a message. With `force`, a message is rejected although steps have run since."""

    path: StepPath
    reason: str = ""
    force: bool = False
    since: Since | None = None


@frozen
class SignalRequest:
    """A signal and its payload."""

    name: Annotated[str, Meta(min_length=1)]
    data: Any = None
    start: StartIfAbsent | None = None
    check_keys: CheckKeys = False


@frozen
class BulkRequest:
    """A request that applies to several runs independently."""

    run_ids: Annotated[list[Annotated[str, Meta(max_length=400)]], Meta(min_length=1, max_length=MAX_BULK_RUNS)]
    reason: str = ""


@frozen
class BulkDismissRequest(BulkRequest):
    """A request to dismiss several runs independently. `problems_digests` is by id."""

    problems_digests: dict[str, str] = Factory(dict)


@frozen
class KeysRequest:
    """A choice of idempotency keys: `old` if the lost messages are being repeated in their order, or else `new`.

    Attributes:
        force: Replace an earlier choice.
    """

    keys: Literal["old", "new"]
    reason: str = ""
    force: bool = False


@frozen
class BulkKeysRequest(BulkRequest):
    """A choice of idempotency keys for several runs independently."""

    keys: Literal["old", "new"] = field(kw_only=True)
    force: bool = False


@frozen
class BulkFailure:
    """A run for which a bulk operation failed.

    Attributes:
        is_blocked: True if its schedule, backfill, flow or alias allows no further run now. Repeat the retry later.
    """

    run_id: str
    error: Problem
    is_blocked: bool


@frozen
class BulkResult:
    """The outcome of a bulk operation for each run, in the order of the request."""

    succeeded: list[str]
    failed: list[BulkFailure]


def stale_check(call: Call, policy: OnStale | None) -> StaleCheck:
    """Return the options of the check for stale steps, for the process that continues this request's runs."""
    backend = call.backend
    return StaleCheck(policy, lambda run_id: backend.changed_variables(call.caller, [run_id]), backend.reads_files)


async def cancel_run(service: Service, run_id: str, body: TargetRequest) -> None:
    """Cancel a run or one of its steps."""
    await service.submit(operations.Cancel(run_id, body.path, body.reason))


async def pause_run(service: Service, run_id: str, body: ReasonRequest) -> None:
    """Stop starting new steps in a run."""
    await service.submit(operations.Pause(run_id, body.reason))


async def unpause_run(service: Service, run_id: str, body: ReasonRequest) -> None:
    """Continue a run that a user paused."""
    await service.submit(operations.Unpause(run_id, body.reason))


async def get_resume_preview(
    call: Call, reader: RunReader, run_id: str, on_stale: StalePolicy | None = None
) -> RepairPreview:
    """Show which stale steps a resume would run again, or stop at."""
    return (await Planner(stale_check(call, on_stale)).plan(reader, operations.Resume(run_id))).preview


async def resume_run(call: Call, service: Service, run_id: str, body: ResumeRequest) -> None:
    """Continue an interrupted or paused run."""
    plan = await Planner(stale_check(call, body.on_stale)).plan(service, operations.Resume(run_id))
    await carry_out(service, plan, body.digest)


async def choose_keys(service: Service, run_id: str, body: KeysRequest) -> None:
    """Choose the idempotency keys of a restored async run, or of the records that a retry has changed in a map."""
    await service.submit(operations.ChooseKeys(run_id, body.keys, body.reason, body.force))


async def dismiss_run(service: Service, run_id: str, body: DismissRequest) -> None:
    """Stop listing a failed run as failing, until a retry of it fails."""
    await service.submit(operations.Dismiss(run_id, body.reason, problems_digest=body.problems_digest))


async def resolve_step(service: Service, run_id: str, body: ResolveRequest) -> None:
    """Record whether an uncertain step took effect."""
    result = "" if body.result is None else msgspec.json.encode(body.result).decode()
    await check_question(service, run_id, body.path, body.since)
    await service.submit(operations.Resolve(run_id, body.path, body.answer, result, body.reason))


async def approve_step(call: Call, service: Service, run_id: str, body: ApproveRequest, request_id: str) -> None:
    """Grant an approval."""
    if call.backend.reads_files:
        await check_outputs(service, run_id, body.on_stale)
    await check_question(service, run_id, body.path, body.since)
    await service.submit(operations.Approve(run_id, body.path, body.data, body.reason, request_id))


async def reject_step(service: Service, run_id: str, body: RejectRequest, request_id: str) -> None:
    """Deny an approval, or reject the message that has parked a run (`message_path` in the inbox)."""
    await check_question(service, run_id, body.path, body.since)
    await service.submit(operations.Reject(run_id, body.path, body.reason, request_id, body.force))


async def signal_run(service: Service, run_id: str, body: SignalRequest, request_id: str) -> None:
    """Send a signal to the first step that waits for it, now or later. With `start`, start the run if necessary.

    With `start` and `@NAME`, a run with that alias is started unless an unfinished one has it. If that one has closed
    the signal, the request waits up to 30 seconds for it to finish, and then fails with the code `signal_closed`.
    """
    signal = operations.Signal(run_id, body.name, body.data, request_id)
    if body.check_keys:
        await refuse_misspelled_keys(service, signal, body.start.flow if body.start else None)
    if body.start is None:
        await service.submit(await with_run_id(service, signal))
    else:
        await submit_with_start(
            service,
            signal,
            body.start.flow,
            body.start.params,
            queueing=body.start.queueing,
            wait_seconds=CLOSED_SECONDS,
        )


async def cancel_runs(service: Service, body: BulkRequest) -> BulkResult:
    """Cancel several runs."""
    request = TargetRequest(reason=body.reason)
    return await for_each_run(service, body.run_ids, lambda run_id: cancel_run(service, run_id, request))


async def dismiss_runs(service: Service, body: BulkDismissRequest) -> BulkResult:
    """Dismiss several failed runs."""

    async def dismiss(run_id: str) -> None:
        await dismiss_run(service, run_id, DismissRequest(body.reason, body.problems_digests.get(run_id, "")))

    return await for_each_run(service, body.run_ids, dismiss)


async def choose_keys_of_runs(service: Service, body: BulkKeysRequest) -> BulkResult:
    """Choose the idempotency keys of several runs."""
    request = KeysRequest(body.keys, body.reason, body.force)
    return await for_each_run(service, body.run_ids, lambda run_id: choose_keys(service, run_id, request))


def bulk_failure(run_id: str, error: GraftError) -> BulkFailure:
    is_blocked = isinstance(error, RunConflict) and error.code in BLOCKING_CODES
    return BulkFailure(run_id, to_problem(error), is_blocked)


async def for_each_run(
    service: Service, run_ids: Iterable[str], operation: Callable[[str], Awaitable[None]]
) -> BulkResult:
    run_ids = list(dict.fromkeys(run_ids))
    remaining, failures = iter(run_ids), dict[str, BulkFailure]()

    async def work() -> None:
        for run_id in remaining:
            try:
                await operation(await run_id_of(service, run_id))
            except GraftError as error:
                failures[run_id] = bulk_failure(run_id, error)

    async with trio.open_nursery() as nursery:
        for _ in range(BULK_CONCURRENCY):
            nursery.start_soon(work)
    return BulkResult(
        [run_id for run_id in run_ids if run_id not in failures],
        [failures[run_id] for run_id in run_ids if run_id in failures],
    )


ROUTES = (
    Route("POST", "/runs/{run_id}/cancel", cancel_run, ACT),
    Route("POST", "/runs/{run_id}/pause", pause_run, ACT),
    Route("POST", "/runs/{run_id}/unpause", unpause_run, ACT),
    Route("GET", "/runs/{run_id}/resume-preview", get_resume_preview, "Workflows/Get"),
    Route("POST", "/runs/{run_id}/resume", resume_run, ACT),
    Route("POST", "/runs/{run_id}/choose-keys", choose_keys, ACT),
    Route("POST", "/runs/{run_id}/dismiss", dismiss_run, ACT),
    Route("POST", "/runs/{run_id}/resolve", resolve_step, ACT),
    Route("POST", "/runs/{run_id}/approve", approve_step, ACT),
    Route("POST", "/runs/{run_id}/reject", reject_step, ACT),
    Route("POST", "/runs/{run_id}/signal", signal_run, ACT, resolves_alias=True),
    Route("POST", "/bulk/cancel", cancel_runs, ACT),
    Route("POST", "/bulk/dismiss", dismiss_runs, ACT),
    Route("POST", "/bulk/choose-keys", choose_keys_of_runs, ACT),
)
