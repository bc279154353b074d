"""The actions that apply to many runs: which runs each takes, and what it does to one of them."""

from __future__ import annotations

from collections.abc import Container
from shlex import quote
from typing import Final

from attrs import evolve

from graft.api.inspection import RetryQuery
from graft.api.operations import Cancel, Dismiss, Pause, Redo, Resolve, Resume, Retry, Unpause
from graft.api.protocol import RunReader, Service
from graft.api.repairs import StaleCheck
from graft.api.run_query import FAILING, IS_PAUSED, IS_SUSPECT, comparison
from graft.api.runs import RunSummary
from graft.errors import RunConflict, UnknownRun, UsageError
from graft.reasons import parse_reason
from graft.service.resolution import ADD_RESULT_HINT, DID, DID_NOT, REMAINING_STEPS
from graft.statuses import BAD, FINAL, MANUAL
from graft.use_cases.bulk.runner import DONE, LEFT_TO_STARTER, BulkAction, RunResult
from graft.use_cases.repairs.planner import Planner, carry_out
from graft.use_cases.repairs.retry_preview import check_retry, read_for_retry
from graft.use_cases.repairs.rewind_warnings import read_rewind_warnings
from graft.use_cases.repairs.stale_steps import retry_warnings

UNSUCCESSFUL: Final = sorted({*BAD, "cancelled"})


def cancel_action(reason: str) -> BulkAction:
    """Return the action that cancels unfinished runs, except those whose clean-up is already in progress."""

    async def accepts(reader: RunReader, run: RunSummary) -> bool:
        return run.status not in FINAL and (run.status != "cancelling" or run.is_interrupted)

    async def apply(service: Service, run: RunSummary) -> RunResult:
        try:
            await service.submit(Cancel(run.run_id, reason=reason))
        except RunConflict:
            # A child may have been cancelled with its parent.
            if (await service.summary(run.run_id)).status != "cancelled":  # noqa: ASYNC120
                raise
        return RunResult(run.run_id, DONE)

    return BulkAction(
        verb="cancel",
        progressive="cancelling",
        participle="cancelled",
        apply=apply,
        accepts=accepts,
        winds_down=True,
        continues_runs=True,
    )


def pause_action(reason: str) -> BulkAction:
    """Return the action that pauses the unfinished runs that are not paused yet."""

    async def accepts(reader: RunReader, run: RunSummary) -> bool:
        return run.status not in FINAL and not run.paused

    async def apply(service: Service, run: RunSummary) -> RunResult:
        await service.submit(Pause(run.run_id, reason))
        return RunResult(run.run_id, DONE)

    return BulkAction(
        verb="pause",
        progressive="pausing",
        participle="paused",
        apply=apply,
        accepts=accepts,
        winds_down=True,
        needs_process=True,
    )


def unpause_action(reason: str, *, reviewed: bool) -> BulkAction:
    """Return the action that continues the runs that a user paused, or else those that a recovery paused for review."""

    async def accepts(reader: RunReader, run: RunSummary) -> bool:
        return run.paused == MANUAL and (parse_reason(run.reason).subkind == "may_be_undone") == reviewed

    async def apply(service: Service, run: RunSummary) -> RunResult:
        await service.submit(Unpause(run.run_id, reason))
        return RunResult(run.run_id, DONE)

    return BulkAction(
        verb="unpause",
        progressive="unpausing",
        participle="unpaused",
        apply=apply,
        accepts=accepts,
        condition=IS_PAUSED,
        identity=lambda run: run.reason,  # Another user may have paused it again.
        needs_process=True,
    )


def dismiss_action(reason: str, *, live: bool) -> BulkAction:
    """Return the action that dismisses failing runs or, with `live`, the notices of unfinished ones."""

    async def accepts(reader: RunReader, run: RunSummary) -> bool:
        return run.has_notices if live else run.status in BAD

    async def apply(service: Service, run: RunSummary) -> RunResult:
        await service.submit(Dismiss(run.run_id, reason, problems_digest=run.problems_digest))
        return RunResult(run.run_id, DONE)

    return BulkAction(
        verb="dismiss",
        progressive="dismissing",
        participle="dismissed",
        apply=apply,
        accepts=accepts,
        condition=None if live else FAILING,
        live=live,
        identity=lambda run: (run.generation, run.problems_digest),
    )


def resolve_action(reason: str, *, had_effect: bool, names_flow: bool = False, flags: str = "") -> BulkAction:
    """Return the action that resolves the steps of suspect runs that are not known to have started.

    `names_flow` means that the user has selected the runs by their flow.
    """

    async def accepts(reader: RunReader, run: RunSummary) -> bool:
        return run.status not in FINAL

    async def apply(service: Service, run: RunSummary) -> RunResult:
        await (confirm(service, run) if had_effect else deny(service, run))
        return RunResult(run.run_id, DONE)

    async def deny(service: Service, run: RunSummary) -> None:
        # A --did for the same runs has refused the flows, so they may well have taken effect.
        if not names_flow and not (await service.get(run.run_id, brief=True)).plan.root.is_task:
            command = f"graft resolve --flow {quote(run.name)} --did-not{flags}"
            hint = f"resolve the steps that took effect, and then use `{command}`"
            raise RunConflict(f"run {run.run_id} is a flow, so --did-not must name that flow", hint=hint)
        await submit(service, run, DID_NOT)

    async def confirm(service: Service, run: RunSummary) -> None:
        root = (await service.get(run.run_id, brief=True)).plan.root
        command = f"graft resolve {quote(run.run_id)}"
        if not root.is_task:
            # A repeat of the command would give the same answer for the flow's next step, which nobody has checked.
            message = f"run {run.run_id} is a flow, so --did must name the step that took effect"
            raise RunConflict(message, hint=f"use `{command} STEP --did{flags}`")
        try:
            await submit(service, run, DID)
        except UsageError as error:
            if error.hint != ADD_RESULT_HINT:
                raise
            hint = f"use `{command} {quote(root.nodes[0].name)} --did --result JSON{flags}`"
            raise UsageError(error.message, hint=hint) from error

    async def submit(service: Service, run: RunSummary, answer: str) -> None:
        if run.is_interrupted and run.paused != MANUAL:
            await service.submit(Resume(run.run_id))
        await service.submit(Resolve(run.run_id, REMAINING_STEPS, answer, reason=reason))

    consequence = "their steps will run"
    preview_note = "" if names_flow else "flows will be refused: select each with --flow"
    refusal_note = "the refused runs stay suspect"
    if had_effect:
        consequence = "their steps will count as succeeded without running"
        preview_note = "flows, and tasks that must return a value, will be refused: resolve those one at a time"
        refusal_note += ", so a later `graft resolve --all --did-not` would run their tasks; resolve those first"
    return BulkAction(
        verb="resolve",
        progressive="resolving",
        participle="resolved",
        apply=apply,
        accepts=accepts,
        condition=IS_SUSPECT,
        continues_runs=True,
        consequence=consequence,
        preview_note=preview_note,
        refusal_note=refusal_note,
    )


def retry_action(
    reason: str,
    planner: Planner,
    *,
    version: int | None = None,
    force: bool = False,
    unsuccessful: bool = False,
    live: bool = False,
    flags: str = "",
) -> BulkAction:
    """Return the action that retries failing runs.

    Args:
        version: As in `Planner.plan`.
        unsuccessful: Take every finished run that did not succeed.
        live: Take the unfinished runs that have a step that gave up instead.
        flags: The location flags to append to suggested commands.
    """
    joint_retries = _JointRetries()

    async def accepts(reader: RunReader, run: RunSummary) -> bool:
        if not live:
            return run.status in UNSUCCESSFUL
        try:
            check_retry(await read_for_retry(reader, run.run_id, None), None)
        except RunConflict, UnknownRun:
            return False
        return run.status not in FINAL

    async def apply(service: Service, run: RunSummary) -> RunResult:
        if await joint_retries.includes(service, run):
            return RunResult(run.run_id, LEFT_TO_STARTER)
        retry = Retry(run.run_id, None, reason, force, generation=run.generation)
        if run.app and not live and version is None:  # It has no files that could be stale, so this saves two reads.
            warnings = await read_rewind_warnings(service, await service.get(run.run_id, brief=True), None)
            await service.submit(retry)
            return RunResult(run.run_id, DONE, warnings=[f"run {run.run_id}: {text}" for text in warnings])
        plan = await planner.plan(service, retry, version, is_shown=False)
        warnings = [f"run {run.run_id}: {text}" for text in await plan.read_warnings(service)]
        await carry_out(service, plan)
        return RunResult(run.run_id, DONE, warnings=[*warnings, *retry_warnings(plan.stale.kept, run.run_id, flags)])

    async def preview(reader: RunReader, run_id: str) -> None:
        (await planner.plan(reader, Retry(run_id, force=force), version, is_shown=False)).check()

    finished = comparison("status", "in", UNSUCCESSFUL) if unsuccessful else FAILING
    return BulkAction(
        verb="retry",
        progressive="retrying",
        participle="retried",
        apply=apply,
        accepts=accepts,
        check=preview,
        condition=None if live else finished,
        live=live,
        identity=lambda run: run.generation,
        continues_runs=True,
        ends_delays=True,
    )


def redo_action(request: Redo, unreplayable: Container[str], *, unsuccessful: bool) -> BulkAction:
    """Return the action that redoes failing, parked and `unreplayable` runs. `request` has all but the run."""
    planner = Planner(StaleCheck())

    async def accepts(reader: RunReader, run: RunSummary) -> bool:
        return run.status in UNSUCCESSFUL or run.is_parked or run.run_id in unreplayable

    async def apply(service: Service, run: RunSummary) -> RunResult:
        # The service makes the plan again in any case.
        await service.submit(evolve(request, run_id=run.run_id, generation=run.generation))
        return RunResult(run.run_id, DONE)

    async def preview(reader: RunReader, run_id: str) -> None:
        (await planner.plan(reader, evolve(request, run_id=run_id))).check()

    finished = comparison("status", "in", UNSUCCESSFUL) if unsuccessful else FAILING
    return BulkAction(
        verb="redo",
        progressive="redoing",
        participle="redone",
        apply=apply,
        accepts=accepts,
        check=preview,
        condition=("or", finished, comparison("ended_at", "==", "")),
        live=False,
        identity=lambda run: run.generation,
        preview_note=f"each goes back to before its first call on {request.release}, and moves to the current release",
        refusal_note="the refused runs are unchanged",
    )


class _JointRetries:
    """The children that must not be retried ahead of their parents (`graft.engine.operations.joint_retries`)."""

    def __init__(self) -> None:
        self._children: dict[tuple[str, int], set[str]] = {}  # by the id and the generation of a starter

    async def includes(self, reader: RunReader, run: RunSummary) -> bool:
        """Return whether a run is retried by a retry of its starter, which is yet to come or in progress."""
        if not run.starter or run.ended_at is None:
            return False
        try:
            starter = await reader.summary(run.starter)
        except UnknownRun:
            return False
        if starter.status not in FINAL:
            return starter.generation > 1 and any(end >= run.ended_at for _, end in starter.idle)
        if starter.status not in UNSUCCESSFUL:
            return False
        key = (starter.run_id, starter.generation)
        if key not in self._children:
            effect = await reader.inspect(RetryQuery(starter.run_id))
            self._children[key] = set(effect.children).difference(effect.unawaited)
        return run.run_id in self._children[key]
