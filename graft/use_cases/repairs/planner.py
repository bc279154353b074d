"""The plan of a retry, a resume or an upgrade, and its execution, for every front end.

`Planner.plan` decides what runs, and changes nothing. `carry_out` submits that plan, or nothing. A preview shows the
plan's digest. Its confirmation plans anew and passes that digest, so the server stores nothing in between, and an edit
that changes the plan cannot make a step run that the user saw as kept.

A retry on another version is one `Upgrade`, which reopens a finished run as a retry does. The checks and permissions of
`graft upgrade` therefore apply, and no step runs on the old code in between. `backfill --rerun` is such a retry.
`--from` and `--only` start a new run, so their plan is a `Selection`, with the same stale steps and confirmation.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp

from attrs import Factory, evolve, frozen

from graft.api.deployments import Deploy
from graft.api.inspection import RetryEffect, RetryQuery
from graft.api.operations import ALL_STEPS, DRY_RUN, Redo, Repair, Resume, Retry, Upgrade
from graft.api.protocol import RunReader, Service
from graft.api.repairs import RepairPreview, StaleCheck, digest_plan, has_local_files, may_be_stale
from graft.api.runs import RunView, StepView
from graft.api.validation import check_generation, check_upgrade_base
from graft.errors import ErrorCode, RunConflict
from graft.ids import HOOK_MARK
from graft.plan import encode, plan_hash
from graft.plan.apps import split_app_base
from graft.statuses import FINAL, MANUAL
from graft.use_cases.operations.run_versions import uses_version
from graft.use_cases.repairs.changed_flows import FlowNotice, find_flow_edit, refuse_old_definitions
from graft.use_cases.repairs.overwrites import accept_files
from graft.use_cases.repairs.parked import parked_steps
from graft.use_cases.repairs.retry_preview import check_retry, read_for_retry, read_plan, read_retry_effect
from graft.use_cases.repairs.rewind_warnings import read_rewind_warnings, rewind_warnings
from graft.use_cases.repairs.stale_steps import (
    StaleSteps,
    describe_changes,
    stale_in_resume,
    stale_in_retry,
    stale_in_upgrade,
)


@frozen
class RepairPlan:
    """The plan of a repair of one run.

    Attributes:
        request: What the user has asked for, without the stale steps.
        run: The run as it was when the plan was made.
        version: The version to which a retry moves the run, if any. `keep` is as in the upgrade to it.
        number: The number of that version, if the user has named a deployed one.
        edit: The change to the flow's file that a retry would ignore.
        keeps_stale: True if the user has chosen to keep stale steps, including any that only the run itself would find.
    """

    request: Repair
    run: RunView
    stale: StaleSteps = Factory(StaleSteps)
    version: Deploy | None = None
    number: int = 0
    edit: FlowNotice | None = None
    keep: Sequence[str] = ()
    keeps_stale: bool = False

    @property
    def preview(self) -> RepairPreview:
        stale = self.stale
        effect = stale.effect
        request = self.request
        parked = _parked_at(self.run, request.path) if isinstance(request, Retry) else []
        target = request if isinstance(request, Upgrade) else self.version
        # The failed children are left out, since a bulk retry may have retried them first.
        digest = digest_plan(
            (self.run.run_id, self.run.started_at, self.run.generation),
            target and (plan_hash(target.plan), target.base),
            (sorted(effect.rerun), sorted(effect.unstarted), effect.dropped_messages, effect.refusal),
            [(step.path, step.attempt) for step in parked],
            [sorted({change.step for change in changes}) for changes in (stale.kept, stale.unsettled)],
        )
        rerun = dict.fromkeys((*effect.rerun, *effect.unstarted, *(step.path for step in parked)))
        return RepairPreview(digest, tuple(rerun), tuple(describe_changes(stale.unsettled)), not stale.remedy)

    def check(self, digest: str = "") -> None:
        """Raise RunConflict if this is not the plan with the confirmed `digest`, or if the repair has to stop."""
        if digest:
            self.preview.confirm(digest, f"run {self.run.run_id}")
        if isinstance(self.request, Retry | Redo):
            self.stale.check_retry(self.run.run_id, force=self.request.force)
        else:
            self.stale.check(self.run.run_id)

    async def read_warnings(self, reader: RunReader) -> list[str]:
        """Return what to report about the run's messages and cleanup. Call this before the repair."""
        is_finished = self.run.status in FINAL
        if is_finished and self.stale.effect.generation:
            return list(rewind_warnings(self.run, self.stale.effect))
        # Unlike a retry, the upgrade of a parked run does not go back past a message that the flow has handled.
        if isinstance(self.request, Resume | Redo) or (isinstance(self.request, Upgrade) and not is_finished):
            return []
        return await read_rewind_warnings(reader, self.run, self.request.path)

    def on_base(self, base: str) -> RepairPlan:
        """Return the plan of an upgrade with the base that its files have got by being uploaded or pinned."""
        assert isinstance(self.request, Upgrade)
        return evolve(self, request=evolve(self.request, base=base))


class Planner:
    """The maker of plans with one policy for stale steps.

    Args:
        scratch: A directory in which to unpack each bundle only once, for the plans of many runs.
        may_import: False if no user code may run in this process.
    """

    def __init__(self, check: StaleCheck, scratch: Path | None = None, *, may_import: bool = True) -> None:
        self._check = check
        self._scratch = scratch
        self._may_import = may_import
        self._directories: dict[str, Path] = {}

    async def plan(
        self,
        reader: RunReader,
        request: Repair,
        version: Deploy | int | None = None,
        *,
        keep: Sequence[str] = (),
        run: RunView | None = None,
        is_shown: bool = True,
    ) -> RepairPlan:
        """Plan a repair. Raises UsageError if there is nothing to repair.

        Args:
            version: For a retry, the version to use: a flow, the number of a deployed one, or 0 for the current one.
            keep: The nodes that keep their results although that version changes them.
            run: For an upgrade, the run, if the caller has read it.
            is_shown: False if nobody previews or confirms the plan. A run that cannot be stale is then not read whole.
        """
        plan = await self._plan(reader, request, version, keep, run, is_shown=is_shown)
        # A resume of a run that is not paused only follows it.
        is_choice = self._check.policy == "keep" and bool(plan.run.paused or not isinstance(request, Resume))
        return evolve(plan, keeps_stale=is_choice or (isinstance(request, Upgrade) and bool(request.keep)))

    async def _plan(
        self,
        reader: RunReader,
        request: Repair,
        version: Deploy | int | None,
        keep: Sequence[str],
        run: RunView | None,
        *,
        is_shown: bool,
    ) -> RepairPlan:
        match request:
            case Resume():
                run = await reader.get(request.run_id, brief=True)
                return RepairPlan(request, run, await stale_in_resume(reader, run, self._check))
            case Redo():
                run = await reader.get(request.run_id, brief=True)
                check_generation(run.run_id, run.generation, request.generation)
                query = RetryQuery(run.run_id, release=request.release, repeat=tuple(request.repeat))
                return RepairPlan(request, run, StaleSteps(await read_plan(reader, query)))
            case Upgrade():
                run = run or await reader.get(request.run_id)
                check_upgrade_base(run.run_id, run.flow_base, request.base or run.flow_base)
                return RepairPlan(request, run, StaleSteps() if run.app else await self._compare(reader, run, request))
        if not is_shown and version is None:
            run = await reader.get(request.run_id, brief=True)
            check_generation(run.run_id, run.generation, request.generation)
            if not may_be_stale(run):
                return RepairPlan(request, run)
        return await self._plan_retry(reader, request, version, keep)

    async def _plan_retry(
        self, reader: RunReader, retry: Retry, version: Deploy | int | None, keep: Sequence[str]
    ) -> RepairPlan:
        path = None if retry.path == ALL_STEPS else retry.path
        run = await read_for_retry(reader, retry.run_id, path)
        check_generation(run.run_id, run.generation, retry.generation)
        number = 0
        if isinstance(version, int):
            check_retry(run, path)
            number, version = await read_version(reader, run, version)
        elif version is not None:
            check_upgrade_base(run.run_id, run.flow_base, version.base)
            # Any retry moves the run of an app to the current release.
            version = None if run.app or uses_version(run, version) else version

        edit = None
        if retry.path == ALL_STEPS:
            query = RetryQuery(run.run_id, ALL_STEPS)
            stale = StaleSteps(await read_plan(reader, evolve(query, plan=encode(version.plan)) if version else query))
        elif version is None:
            stale = await stale_in_retry(reader, run, path, self._check, retry.stale)
            if self._check.reads_files and has_local_files(run):
                edit = await find_flow_edit(reader, run, self._check.load_flow)
                stale = evolve(stale, effect=refuse_old_definitions(run, path, stale.effect, edit))
        elif run.app:  # It has no files to compare.
            stale = StaleSteps(
                await read_retry_effect(reader, run, path) if run.status in FINAL else RetryEffect((), ())
            )
        else:
            stale = await self._compare(reader, run, _as_upgrade(retry, version, keep))
        return RepairPlan(retry, run, stale, version, number, edit, keep)

    async def _compare(self, reader: RunReader, run: RunView, upgrade: Upgrade) -> StaleSteps:
        """Compare the files that a run has used with those of an upgrade. This blocks."""
        from graft.use_cases.flows.deployments import flow_directory

        base = upgrade.base or run.flow_base
        with TemporaryDirectory(prefix="graft-") as temporary:
            if self._scratch is None:
                directory = await flow_directory(reader, base, Path(temporary))
            elif base in self._directories:
                directory = self._directories[base]
            else:
                directory = await flow_directory(reader, base, Path(mkdtemp(dir=self._scratch)))
                self._directories[base] = directory
            # A directory that only the server has cannot be compared.
            files = directory if base and directory.is_dir() else None
            return await stale_in_upgrade(reader, run, upgrade, files, self._check, may_import=self._may_import)


async def read_version(reader: RunReader, run: RunView, number: int) -> tuple[int, Deploy | None]:
    """Return the number of a deployed version, the current one for 0, and its content unless the run uses that."""
    if HOOK_MARK in run.run_id:
        raise RunConflict(f"run {run.run_id} is a hook, which keeps the version of the run that triggered it")
    deployment = await reader.deployment(run.name, number)
    content = deployment.content
    if uses_version(run, content):
        return deployment.number, None
    check_upgrade_base(run.run_id, run.flow_base, content.base)
    keeps_plan = split_app_base(run.flow_base) is not None
    return deployment.number, evolve(content, plan=run.plan) if keeps_plan else content


async def carry_out(service: Service, plan: RepairPlan, digest: str = "", *, resumes: bool = True) -> None:
    """Submit a plan. Raises RunConflict if it has to stop, has not the confirmed `digest`, or the run has moved on.

    Without `resumes`, a resume only resets the stale steps, and the caller continues the run.
    """
    plan.check(digest)
    request = plan.request
    run_id = request.run_id
    summary = await service.summary(run_id)
    check_generation(run_id, summary.generation, plan.run.generation)
    if plan.keeps_stale:
        accept_files(plan.run)
    match request:
        case Upgrade():
            await service.submit(_with_stale_steps(request, plan.stale))
        case Resume():
            if plan.stale.rerun:
                await _restart(service, plan, "")
                # `graft ui` resumes a run after any operation.
                resumes = resumes and bool((await service.summary(run_id)).paused)
            if resumes:
                await service.submit(request)
        case Redo():
            await service.submit(evolve(request, generation=plan.run.generation))
        case Retry() if summary.status not in FINAL:
            await _retry_unfinished(service, plan, request)
        case Retry() if plan.version is not None:
            await service.submit(_with_stale_steps(_as_upgrade(request, plan.version, plan.keep), plan.stale))
        case Retry():
            steps = [*request.stale, *(change.step for change in plan.stale.items)]
            await service.submit(evolve(request, stale=steps, generation=plan.run.generation))


async def check_upgrade(service: Service, plan: RepairPlan) -> str:
    """Raise the error that carrying out an upgrade would, without changing the run. Describe an app's move."""
    assert isinstance(plan.request, Upgrade)
    plan.check()
    upgrade = _with_stale_steps(plan.request, plan.stale)
    try:
        await service.submit(
            evolve(upgrade, reason="", data={DRY_RUN: list(upgrade.data)} if upgrade.data else DRY_RUN)
        )
    except RunConflict as error:
        if error.code != ErrorCode.DRY_RUN_PASSED:
            raise
        return error.hint or ""
    return ""


def _with_stale_steps(upgrade: Upgrade, stale: StaleSteps) -> Upgrade:
    steps = [*upgrade.stale, *(change.step for change in stale.items)]
    return evolve(upgrade, data=[*(upgrade.data or ()), *stale.reasons], stale=steps)


def _as_upgrade(retry: Retry, version: Deploy, keep: Sequence[str]) -> Upgrade:
    upgrade = Upgrade(retry.run_id, version.plan, version.base, keep, retry.reason, None, retry.path, retry.force)
    return evolve(upgrade, no_triggers=retry.no_triggers)


def _parked_at(run: RunView, path: str | None) -> list[StepView]:
    return [step for step in parked_steps(run) if path in (None, step.path)]


async def _retry_unfinished(service: Service, plan: RepairPlan, retry: Retry) -> None:
    """Continue the parked steps of a run, after its upgrade if it has one. An interrupted run is resumed."""
    run_id = retry.run_id
    path = retry.path
    is_upgraded = plan.version is not None or bool(plan.stale.rerun)
    if plan.version is not None:
        upgrade = evolve(_as_upgrade(retry, plan.version, plan.keep), path=None, force=False)
        await service.submit(_with_stale_steps(upgrade, plan.stale))
    elif is_upgraded:
        await _restart(service, plan, retry.reason)
    summary = await service.summary(run_id)
    if summary.status not in FINAL and summary.paused not in ("", MANUAL):
        if not is_upgraded:  # resume it only if there is something to retry
            check_retry(await read_for_retry(service, run_id, path), path)
        await service.submit(Resume(run_id))
    if not is_upgraded:
        await service.submit(evolve(retry, generation=plan.run.generation))
    # The upgrade has begun a generation, and restarted the parked steps of changed nodes.
    elif _parked_at(await service.get(run_id, around=path or "", summarize=True), path):
        await service.submit(evolve(retry, generation=0))


async def _restart(service: Service, plan: RepairPlan, reason: str) -> None:
    """Reset the stale nodes of an unfinished run, which takes an upgrade to its own plan."""
    await service.submit(Upgrade(plan.run.run_id, plan.run.plan, "", (), reason, list(plan.stale.reasons)))
