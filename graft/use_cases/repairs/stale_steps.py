"""The one check behind every repair: does the run keep a *stale* step?

A step is stale if its files, or the variables that it names, have changed since it succeeded. The service's planner
tells what would run again with it, and the least repeatable of those steps decides:

=========================  ===================================================================================
cached or pure             The step runs again.
ordinary                   The repair stops until the user chooses `rerun` or `keep`.
`once`, or with an undo    Likewise, but `rerun` stops too. Only `--from` repeats such a step.
=========================  ===================================================================================

An upgrade also reruns an ordinary command whose script has changed, since that is an edit of the flow. A change that
may be harmless, such as a deleted log, follows the same rules, except that it stops nothing.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from pathlib import Path
from shlex import quote
from typing import Final

from attrs import Factory, evolve, frozen

from graft.api.bundles import split_base
from graft.api.inspection import RetryEffect, RetryQuery
from graft.api.json_records import walk_steps
from graft.api.operations import Upgrade
from graft.api.protocol import RunReader
from graft.api.repairs import STALE_VARIABLE, OnStale, StaleCheck, has_local_files
from graft.api.runs import RunView
from graft.errors import Denied, ErrorCode, RunConflict, UnknownRun
from graft.formatting import MAX_LISTED, counted
from graft.plan import Node, Plan, encode
from graft.plan.actions import PythonAction, ValueAction
from graft.plan.calls import is_async
from graft.plan.error_types import MISSING_FILES
from graft.plan.targets import with_same_targets
from graft.statuses import FINAL, NOT_SELECTED, REUSED
from graft.use_cases.explanations.outline import has_async_flow, plan_path, run_nodes, walk_nodes
from graft.use_cases.repairs.changed_files import changed_files
from graft.use_cases.repairs.changes import FileChange
from graft.use_cases.repairs.overwrites import Overwrite, accept_files, find_lost_files, find_overwrites, is_passed_on
from graft.use_cases.repairs.retry_preview import read_plan, read_retry_effect
from graft.use_cases.repairs.reused_types import check_reused_types
from graft.use_cases.repairs.run_records import RunRecords, read_records
from graft.use_cases.repairs.upgrade_preview import check_same_flow, upgrade_effects
from graft.use_cases.run_environment.changes import task_variables
from graft.worker.cache.inherited_variables import counts
from graft.worker.files.left_files import KEEP_ADVICE
from graft.worker.files.shared_results import OTHER_RUN

_BOUNDARY: Final = re.compile(r"\[[^\]]*\]|/")
_SCRATCH: Final = "$GRAFT_SCRATCH"


@frozen
class StaleSteps:
    """The plan of a repair, with its stale steps.

    Attributes:
        effect: The plan, which includes `rerun`. It is empty if an unfinished run merely continues.
        rerun: The changes that make a step run again.
        reasons: For each node that these rerun as a whole, the reason. They are the `data` of an `Upgrade`.
        items: The others of `rerun`, whose steps are the `stale` of an operation.
        kept: The changes that are only reported.
        unsettled: The changes that stop the repair.
        remedy: The command that reruns one of those, or "" if the policy `rerun` does.
        is_checked: False if the run's files could not be compared.
    """

    effect: RetryEffect = Factory(lambda: RetryEffect((), ()))
    rerun: Sequence[FileChange] = ()
    reasons: Mapping[str, str] = Factory(dict)
    items: Sequence[FileChange] = ()
    kept: Sequence[FileChange] = ()
    unsettled: Sequence[FileChange] = ()
    remedy: str = ""
    is_checked: bool = True

    def check_retry(self, run_id: str, *, force: bool) -> None:
        """Raise the RunConflict with which a retry would be refused, by the service or by `check`."""
        effect = self.effect
        if effect.refusal and not force:
            raise RunConflict(f"run {run_id} cannot be retried as it is: {effect.refusal}", hint=effect.remedy)
        self.check(run_id)

    def check(self, run_id: str) -> None:
        """Raise RunConflict if the repair has to stop."""
        if not self.unsettled:
            return
        problems = list(describe_changes(self.unsettled))
        more = f"; and {len(problems) - MAX_LISTED} more" if len(problems) > MAX_LISTED else ""
        rerun = "`--stale rerun` runs them again with what followed"
        if self.remedy:
            rerun = f"they cannot be repeated automatically: use {self.remedy}"
        keep = "`--stale keep` continues with their results"
        edits = (change for change in self.unsettled if (change.verb, change.event) == ("writes", "has changed"))
        if (edit := next(edits, None)) is not None:
            rerun += f", which overwrites {edit.file}" if self.remedy else f", and overwrites {edit.file}"
            keep += " and your edit"
        if all(change.is_in_directory for change in self.unsettled):
            keep += ", which is right for a step that only lists the names"
        hint = f"{rerun}; {keep} (or set `on_stale` or GRAFT_STALE)"
        if any(change.other_run for change in self.unsettled):
            hint = f"{rerun}. {KEEP_ADVICE.format('`--stale keep`')}"
        raise RunConflict(
            f"run {run_id} has stale steps: {'; '.join(problems[:MAX_LISTED])}{more}",
            hint=hint,
            code=ErrorCode.STALE_STEPS,
        )


async def stale_in_retry(
    source: RunReader, run: RunView, path: str | None, check: StaleCheck, steps: Sequence[str] = ()
) -> StaleSteps:
    """Plan a retry from `path` and any further `steps`. Raises RunConflict if there is nothing to retry."""
    query = RetryQuery(run.run_id, path or "", tuple(steps))
    effect = await (read_plan(source, query) if steps else read_retry_effect(source, run, path))
    if _is_cleaning_up(run):
        return StaleSteps(effect)
    return await _Decision(source, run, run.plan, query, check).decide(effect, _own_directory(run, check))


async def stale_in_resume(source: RunReader, run: RunView, check: StaleCheck) -> StaleSteps:
    """Check an unfinished run that is about to continue. Its view may be brief."""
    if run.status in FINAL or _is_cleaning_up(run) or not has_local_files(run):
        return StaleSteps()
    run = await source.get(run.run_id, summarize=True)
    decision = _Decision(source, run, run.plan, RetryQuery(run.run_id), _unless_bound(run, check))
    return await decision.decide(RetryEffect((), ()), _own_directory(run, check))


async def stale_in_answer(source: RunReader, run_id: str) -> Sequence[FileChange]:
    """Return the stale steps of a run that is about to get an answer, which reruns none of them."""
    try:
        run = await source.get(run_id, brief=True)
        return (await stale_in_resume(source, run, StaleCheck("keep", lambda run_id: ()))).kept
    except Denied, UnknownRun:  # The caller may only be allowed to answer, or the answer starts the run.
        return ()


async def check_approval(source: RunReader, run_id: str, policy: OnStale | None, flags: str = "") -> None:
    """Raise RunConflict if an approval would pass on a file that another run has put in place of the reviewed one."""
    if not (changes := await stale_in_answer(source, run_id)):
        return
    run = await source.get(run_id, summarize=True)
    if policy == "keep":
        accept_files(run)
        return
    overwrites = [Overwrite(change.step, change.file, change.other_run) for change in changes if change.other_run]
    overwrites += await find_overwrites(source, await read_records(source, run), {change.step for change in changes})
    for found in overwrites:
        if not await is_passed_on(source, run, found):
            raise RunConflict(
                f"the approval was not sent: run {found.run_id} has overwritten {found.file}, which {found.step} wrote",
                hint=f"to recompute the step, run `graft cancel {run_id}{flags}` and then `graft retry {run_id} "
                f"--from {quote(found.step)}{flags}`. {KEEP_ADVICE.format(f'{STALE_VARIABLE}=keep')}",
                code=ErrorCode.STALE_STEPS,
            )


async def stale_in_upgrade(
    source: RunReader, run: RunView, upgrade: Upgrade, base: Path | None, check: StaleCheck, *, may_import: bool
) -> StaleSteps:
    """Plan an upgrade to the flow in `base`.

    Without `may_import`, no annotation is read, so a result that may be a Decimal is rejected more often.
    """
    check_same_flow(run, upgrade.plan)
    keep = tuple(upgrade.keep)
    nodes = tuple(upgrade.data or ())
    query = RetryQuery(run.run_id, upgrade.path or "", tuple(upgrade.stale), encode(upgrade.plan), keep, nodes)
    effect = await read_plan(source, query)
    plan = with_same_targets(run.plan, upgrade.plan)
    unchecked = _Paths(keep)
    effects = upgrade_effects(run, plan, keep, effect)
    reused = [node.path for node in effects if node.kind == "keep" and node.path not in unchecked]
    if may_import and base is not None:
        await check_reused_types(source, run, plan, base, reused, "--keep {node}")
    else:
        await check_reused_types(source, run, plan, None, reused, "use `graft upgrade`, which reads annotations")
    decision = _Decision(source, run, plan, query, _unless_bound(run, check))
    return await decision.decide(effect, None if is_async(run.plan.root) else base)


async def find_changes(
    source: RunReader,
    run: RunView,
    records: RunRecords | None,
    base: Path | None,
    check: StaleCheck,
    is_discarded: Callable[[str], bool],
) -> list[FileChange]:
    """Return the changes that make the kept steps of a run stale. All six repair commands gather them here.

    `base` has the current files, and is None like `records` if those cannot be compared. `is_discarded` tells the
    steps whose results the repair does not use.
    """
    changes: list[FileChange] = []
    if records is not None and base is not None:
        changes += await find_lost_files(records, base, is_discarded)
        files = await changed_files(source, records, base, is_discarded)
        lost = {change.step for change in changes}
        changes += (change for change in files if change.step not in lost)
        changes += _variable_changes(records, base, check, is_discarded)
    if check.compares_runs and has_local_files(run):
        from graft.use_cases.repairs.shared_directory import overwritten_steps  # lazy: it loads the worker

        known = {change.step for change in changes if change.is_certain}
        changes += (change for change in await overwritten_steps(source, run, is_discarded) if change.step not in known)
    return changes


def _variable_changes(
    records: RunRecords, base: Path, check: StaleCheck, is_discarded: Callable[[str], bool]
) -> Iterator[FileChange]:
    """Yield the kept tasks that name a changed variable. Those that the cache ignores do not count here either."""
    run = records.run
    changed = records.changed_variables if check.changed_variables is None else check.changed_variables(run.run_id)
    names = [name for name in changed if counts(name, is_named=True)]
    if not names:
        return
    steps: dict[str, list[str]] = {}
    for step in walk_steps(run.steps):
        if step.status == "succeeded" and step.attempt and not step.children and not is_discarded(step.path):
            steps.setdefault(plan_path(step.path), []).append(step.path)
    for path, node, directory in walk_nodes(run.plan, run.plan.root):
        if path in steps and (named := task_variables(names, node, base / directory)):
            yield from (FileChange(path, step, f"${min(named)}", "reads", is_recorded=True) for step in steps[path])


def _is_cleaning_up(run: RunView) -> bool:
    """Return whether a run is being cancelled or undone, which no stale step holds up."""
    undos = (step for step in run.steps if step.path.endswith(".undo"))
    return run.status == "cancelling" or any(step.status not in FINAL for step in undos)


def _unless_bound(run: RunView, check: StaleCheck) -> StaleCheck:
    """Compare no variables for a run whose process is alive. Only a retry gives that another environment."""
    is_bound = run.status not in FINAL and not run.is_interrupted
    return evolve(check, changed_variables=lambda run_id: ()) if is_bound else check


def _own_directory(run: RunView, check: StaleCheck) -> Path | None:
    return Path(run.flow_base) if check.reads_files and has_local_files(run) else None


def stale_warnings(changes: Iterable[FileChange], command: Callable[[str], str]) -> Iterator[str]:
    """Yield one warning for each node. `command` returns the command that reruns a step."""
    for first, count in _by_node(changes):
        others = f", like that of {counted(count - 1, 'other item')}" if count > 1 else ""
        step = first.step.partition("[")[0] if others else first.step
        yield f"{first.text} {first.event}, but the earlier result is kept{others}; `{command(step)}` recomputes it"


def retry_warnings(changes: Iterable[FileChange], run_id: str, flags: str = "") -> Iterator[str]:
    """Yield the warnings for a run that continues with stale steps."""
    return stale_warnings(changes, lambda step: f"graft retry {run_id} --from {quote(step)}{flags}")


def describe_changes(changes: Iterable[FileChange]) -> Iterator[str]:
    """Yield one sentence for each node."""
    for first, count in _by_node(changes):
        others = f" (likewise for {counted(count - 1, 'other item')})" if count > 1 else ""
        subject = f"{first.file}, in a directory that {first.step} names," if first.is_in_directory else first.text
        yield f"{subject} {first.event}{others}"


def _by_node(changes: Iterable[FileChange]) -> Iterator[tuple[FileChange, int]]:
    groups: dict[str, list[FileChange]] = {}
    for change in changes:
        groups.setdefault(change.node, []).append(change)
    return ((group[0], len(group)) for group in groups.values())


class _Paths:
    """A set of steps or nodes, which also contains everything inside them."""

    def __init__(self, paths: Iterable[str] = ()) -> None:
        self._paths = set(paths)

    def __contains__(self, path: str) -> bool:
        return bool(self._paths) and not self._paths.isdisjoint(_enclosing(path))


def _enclosing(path: str) -> set[str]:
    """Return a step's path and those of the steps around it, and the paths of their nodes."""
    paths = {path, *(path[: match.start()] for match in _BOUNDARY.finditer(path))}
    return paths | set(map(plan_path, paths))


class _Repeats(IntEnum):
    """The least repeatable kind of step among those that would run again."""

    REPEATABLE = 0
    ORDINARY = 1
    IRREVERSIBLE = 2  # or the engine cannot rerun the step in the run's present state


class _Decision:
    """The choice of the stale steps that run again. `query` is the repair without them, and `plan` its plan."""

    def __init__(self, source: RunReader, run: RunView, plan: Plan, query: RetryQuery, check: StaleCheck) -> None:
        self._source = source
        self._run = run
        self._plan = plan
        self._query = query
        self._check = check
        self._nodes = run_nodes(run)
        self._steps = {step.path: step for step in walk_steps(run.steps)}

    async def decide(self, effect: RetryEffect, base: Path | None) -> StaleSteps:
        """Settle the changes to the files in `base`, if there is one. `effect` is the plan of `query`."""
        policy = self._check.policy
        records = None if base is None else await read_records(self._source, self._run)
        stale = StaleSteps(effect, is_checked=base is not None or not has_local_files(self._run))
        # A step that reruns no longer accounts for its changes to files, which can make further steps stale.
        while True:
            changes = await self._find_changes(stale.effect, records, base)
            if policy == "keep" or not changes:
                return evolve(stale, kept=changes)
            certain = [change for change in changes if change.is_certain]
            if policy == "fail":
                return await self._stop(stale, changes, [])
            for group, limit in self._candidates(changes, certain):
                trial, repeats = await self._try(stale, group)
                if repeats <= limit:
                    stale = trial
                    break
            else:
                others = set(changes).difference(certain)
                return await self._stop(stale, certain, [change for change in changes if change in others])

    def _candidates(
        self, changes: list[FileChange], certain: list[FileChange]
    ) -> Iterator[tuple[list[FileChange], _Repeats]]:
        """Yield the groups of changes whose steps may run again, each with the most that this may repeat."""
        limit = _Repeats.ORDINARY if self._check.policy == "rerun" else _Repeats.REPEATABLE
        if self._query.plan and (edits := list(filter(self._is_script_edit, certain))):
            yield edits, _Repeats.ORDINARY
        # Whether the remaining steps need the scratch files is for the user to say.
        if certain and (limit == _Repeats.ORDINARY or all(change.file != _SCRATCH for change in certain)):
            yield certain, limit
        doubtful: dict[str, list[FileChange]] = {}
        for change in changes:
            if change.is_inconclusive and not change.is_suspicion:
                doubtful.setdefault(change.node, []).append(change)
        yield from ((group, limit) for group in doubtful.values())

    def _is_script_edit(self, change: FileChange) -> bool:
        node = self._nodes.get(change.node)
        return change.is_code and node is not None and not isinstance(node.action, PythonAction)

    async def _stop(self, stale: StaleSteps, unsettled: list[FileChange], kept: list[FileChange]) -> StaleSteps:
        remedy = ""
        if unsettled and (await self._try(stale, unsettled))[1] == _Repeats.IRREVERSIBLE:
            step = max(unsettled, key=lambda change: self._kind_of(change.step)).step
            remedy = f"`graft retry {self._run.run_id} --from {quote(step)}`"
            if self._run.status not in FINAL:
                remedy = f"`graft cancel {self._run.run_id}` and then {remedy}"
        # The choice also applies to the steps that would have run again without it.
        return evolve(stale, kept=kept, unsettled=unsettled and [*stale.rerun, *unsettled], remedy=remedy)

    # Finding the changes

    async def _find_changes(
        self, effect: RetryEffect, records: RunRecords | None, base: Path | None
    ) -> list[FileChange]:
        """Return a change for each stale step that `effect` keeps."""
        event = "was deleted when the run succeeded"
        changes = [FileChange(plan_path(path), path, _SCRATCH, "writes", event) for path in effect.lost_scratch]
        reruns = _Paths((*effect.rerun, *effect.unstarted))
        found = await find_changes(self._source, self._run, records, base, self._check, reruns.__contains__)
        if records is not None and base is not None:
            if not split_base(self._run.flow_base) and Path(self._run.flow_base).resolve() != base.resolve():  # noqa: ASYNC240
                # In a fresh copy of the directory, every timestamp is new.
                found = [change if change.is_recorded else evolve(change, is_suspicion=True) for change in found]
            edited = records.changed_definitions(self._plan, records.inherited_definitions or ())
            found += (FileChange.of_definition(name) for name in edited if name not in reruns)
        changes += found
        unchecked = _Paths(self._query.keep)
        return [change for change in changes if change.step not in unchecked]

    # Asking the planner

    async def _try(self, stale: StaleSteps, changes: list[FileChange]) -> tuple[StaleSteps, _Repeats]:
        """Return the repair that also reruns the steps of `changes`, and what that repeats in addition."""
        run = self._run
        is_upgrade = bool(self._query.plan) or run.status not in FINAL  # A live run is upgraded to its own plan.
        takes_steps = run.status in FINAL and not has_async_flow(run.plan)
        if not (is_upgrade or takes_steps):
            return stale, _Repeats.IRREVERSIBLE

        items = list(stale.items)
        reasons = dict(stale.reasons)
        for change in changes:
            if takes_steps and (not is_upgrade or self._is_part_of_node(change)):
                items.append(change)
            else:
                reasons[plan_path(change.step)] = change.reason
        query = evolve(
            self._query,
            stale=(*self._query.stale, *dict.fromkeys(change.step for change in items)),
            nodes=(*self._query.nodes, *reasons),
        )
        if is_upgrade and not query.plan:
            query = evolve(query, plan=encode(run.plan), path="")
        try:
            effect = await read_plan(self._source, query)
        except RunConflict:
            return stale, _Repeats.IRREVERSIBLE

        reruns = _Paths(effect.rerun)
        if not all(change.step in reruns for change in changes):
            return stale, _Repeats.IRREVERSIBLE
        repeats = max(map(self._kind_of, set(effect.rerun).difference(stale.effect.rerun)), default=_Repeats.REPEATABLE)
        return evolve(stale, effect=effect, rerun=[*stale.rerun, *changes], reasons=reasons, items=items), repeats

    def _is_part_of_node(self, change: FileChange) -> bool:
        """Return whether an upgrade must name the step: it is an item, an iteration or an excluded node."""
        step = self._steps.get(change.step)
        return (change.is_recorded and "[" in change.step) or (step is not None and step.reason == NOT_SELECTED)

    def _kind_of(self, path: str) -> _Repeats:
        """Return what running a step again would repeat, of this run or of the one that it was reused from."""
        node = self._nodes.get(path) or self._nodes.get(plan_path(path))
        step = self._steps.get(path)  # The view lacks old iterations, which have succeeded.
        if node is None:
            return _Repeats.ORDINARY
        is_inherited = step is not None and step.reason in (REUSED, NOT_SELECTED)
        if step is not None and not is_inherited:
            has_own_items = step.map_total is not None or step.rounds is not None
            error = step.error if step.attempt <= 1 else None  # A conflict parks an attempt before it starts.
            is_held = error is not None and error.type == MISSING_FILES and error.title.startswith(OTHER_RUN)
            if has_own_items or is_held or not (step.attempt or step.children or step.status == "succeeded"):
                return _Repeats.REPEATABLE
        nodes: list[Node] = [node]
        if is_inherited and (block := node.action.opens()) is not None:
            nodes += (inner for _, inner, _ in walk_nodes(self._run.plan, self._run.plan.blocks[block]))
        if any(map(_is_irreversible, nodes)):
            return _Repeats.IRREVERSIBLE
        has_result = is_inherited or step is None or step.status == "succeeded"
        return _Repeats.ORDINARY if has_result and not all(map(_is_repeatable, nodes)) else _Repeats.REPEATABLE


def may_rerun_unasked(node: Node) -> bool:
    """Return whether a node is in the first row of the table."""
    return _is_repeatable(node) and not _is_irreversible(node)


def _is_irreversible(node: Node) -> bool:
    return node.effect == "once" or node.undo is not None


def _is_repeatable(node: Node) -> bool:
    """Return whether a node has no effect. The steps inside a group or a sub-flow answer for themselves."""
    action = node.action
    return node.cache is not None or node.effect == "pure" or action.is_scope or isinstance(action, ValueAction)
