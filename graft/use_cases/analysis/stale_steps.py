"""The policy of retries, resumes and upgrades for *stale* steps: finished ones whose files have changed.

=====================================================  ==========================================================
step                                                   by default
=====================================================  ==========================================================
cached or pure                                         It runs again with its dependents, except in a resume.
ordinary                                               It is kept with a warning, unless the user asks otherwise.
`once`, with an undo, or upstream of such a step       It is kept with a warning. Only `--from` reruns it.
=====================================================  ==========================================================

An upgrade also reruns an ordinary command whose script has changed, since that is an edit of the flow. An inconclusive
change, such as a missing output, reruns its step by default only if that repeats no finished ordinary step.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Final, Literal

from attrs import frozen

from graft.api.bundles import is_directory_base, split_base
from graft.api.json_records import walk_steps
from graft.errors import Denied, UnknownRun, UsageError
from graft.formatting import counted
from graft.plan.actions import PythonAction, ValueAction
from graft.plan.added_nodes import GROUP
from graft.plan.calls import is_async
from graft.plan.targets import with_same_targets
from graft.statuses import FINAL, NOT_SELECTED, REUSED
from graft.use_cases.analysis.changed_files import Reruns, changed_files
from graft.use_cases.analysis.changes import FileChange
from graft.use_cases.analysis.exclusions import excluded_nodes
from graft.use_cases.analysis.outline import (
    downstream_nodes,
    has_async_flow,
    plan_path,
    root_name,
    run_nodes,
    walk_nodes,
)
from graft.use_cases.analysis.retry_preview import check_retry, read_for_retry, reopened_scopes
from graft.use_cases.analysis.reused_types import check_reused_types
from graft.use_cases.analysis.run_records import read_records
from graft.use_cases.analysis.upgrade_preview import plan_migration, upgrade_effects

if TYPE_CHECKING:
    from graft.api.protocol import RunReader
    from graft.api.runs import RunView, StepView
    from graft.plan import Block, Node, Plan

Policy = Literal["rerun", "keep", "fail"] | None
"""The value of `--stale`."""

_PART: Final = re.compile(r"(?:[^/\[]|\[[^\]]*\])+")  # A node's name, with the keys of its item and iteration.
_BOUNDARY: Final = re.compile(r"\[[^\]]*\]|/")


@frozen
class StaleSteps:
    """The changes that make a step run again, and those that are only reported.

    Attributes:
        optional: Those of `kept` that `--stale rerun` would rerun.
        by_node: True if the whole node of each step runs again, and not only its item of a map.
        excluded: The nodes that `--from` or `--only` has left out. They run only if they are named as steps.
    """

    rerun: Sequence[FileChange] = ()
    kept: Sequence[FileChange] = ()
    optional: Sequence[FileChange] = ()
    by_node: bool = False
    excluded: Container[str] = ()

    @property
    def reasons(self) -> dict[str, str]:
        """The reason for each node that an upgrade reruns as a whole."""
        items = set(self.items)
        return {plan_path(change.step): change.reason for change in self.rerun if change not in items}

    @property
    def items(self) -> list[FileChange]:
        """The changes for which an upgrade names a step: an item, an iteration or an excluded node."""
        changes = () if self.by_node else self.rerun
        return [item for item in changes if item.step in self.excluded or (item.is_recorded and "[" in item.step)]


async def stale_in_retry(source: RunReader, run: RunView, path: str | None, policy: Policy) -> StaleSteps:
    """Find the stale steps that a retry from `path` would keep. Raises UsageError if the policy is to fail."""
    if not _has_local_files(run):
        return StaleSteps()
    check_retry(run, path)
    reruns = _Paths()
    if run.status in FINAL:
        reruns.add(step for scope in reopened_scopes(run, path) for step in scope.rerun)
    return await _Decision(run, run.plan, reruns, policy).decide(source, Path(run.flow_base))


async def read_stale_in_retry(source: RunReader, run_id: str, path: str | None, policy: Policy = None) -> StaleSteps:
    """Apply a policy to the retry of a run, which is read in full only if its files can have changed."""
    if not _has_local_files(await source.get(run_id, brief=True)):
        return StaleSteps()
    return await stale_in_retry(source, await read_for_retry(source, run_id, path), path, policy)


async def stale_in_resume(source: RunReader, run_id: str, policy: Policy) -> Sequence[FileChange]:
    """Return the stale steps of an unfinished run. Raises UsageError if the policy is to fail."""
    run = await source.get(run_id, brief=True)
    if run.status in FINAL or not _has_local_files(run):
        return ()
    run = await source.get(run_id, summarize=True)
    decision = _Decision(run, run.plan, _Paths(), "fail" if policy == "fail" else "keep")
    return (await decision.decide(source, Path(run.flow_base))).kept


async def stale_in_answer(source: RunReader, run_id: str) -> Sequence[FileChange]:
    """Return the stale steps of a run that is about to get an answer, which reruns none of them."""
    try:
        return await stale_in_resume(source, run_id, None)
    except (Denied, UnknownRun):  # The caller may only be allowed to answer, or the answer starts the run.
        return ()


async def stale_in_upgrade(
    source: RunReader,
    run: RunView,
    plan: Plan,
    base: Path,
    keep: Sequence[str],
    *,
    path: str | None = None,
    policy: Policy = None,
    may_import: bool = True,
) -> StaleSteps:
    """Find the stale steps that the plans alone would keep. Raises UsageError if the policy is to fail.

    Without `may_import`, no annotation is read, so a result that may be a Decimal is rejected more often.
    """
    plan = with_same_targets(run.plan, plan)
    unchecked = _Paths(keep)
    effects = list(upgrade_effects(run, plan, keep, {}))
    reused = [effect.path for effect in effects if effect.kind == "keep" and effect.path not in unchecked]
    if may_import:
        await check_reused_types(source, run, plan, base, reused, "--keep {node}")
    else:
        await check_reused_types(source, run, plan, None, reused, "use `graft upgrade`, which reads annotations")
    if is_async(run.plan.root):
        return StaleSteps()

    reruns = _Paths(effect.path for effect in effects if effect.kind in ("gone", "replay"))
    if run.status in FINAL:
        migration = plan_migration(run, plan, {}, keep)
        scopes = reopened_scopes(migration.view, path, changed=migration.changed)
        reruns.add(step for scope in scopes for step in scope.rerun)
    else:
        reruns.add(effect.path for effect in effects if effect.kind == "rerun")
    return await _Decision(run, plan, reruns, policy, unchecked, is_upgrade=True).decide(source, base)


def _has_local_files(run: RunView) -> bool:
    """Return whether a DAG works in a directory of this machine. The files of a bundle or an app cannot change."""
    return not is_async(run.plan.root) and is_directory_base(run.flow_base) and Path(run.flow_base).is_dir()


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
        yield f"{first.text} {first.event}{others}"


def _by_node(changes: Iterable[FileChange]) -> Iterator[tuple[FileChange, int]]:
    groups: dict[str, list[FileChange]] = {}
    for change in changes:
        groups.setdefault(change.node, []).append(change)
    return ((group[0], len(group)) for group in groups.values())


class _Paths:
    """A set of steps or nodes, which also contains everything inside them."""

    def __init__(self, paths: Iterable[str] = ()) -> None:
        self._paths = set(paths)

    def add(self, paths: Iterable[str]) -> None:
        self._paths.update(paths)

    def __contains__(self, path: str) -> bool:
        return bool(self._paths) and not self._paths.isdisjoint(_enclosing(path))


def _enclosing(path: str) -> set[str]:
    """Return a step's path and those of the steps around it, and the paths of their nodes."""
    paths = {path, *(path[: match.start()] for match in _BOUNDARY.finditer(path))}
    return paths | set(map(plan_path, paths))


class _Decision:
    """The choice of the stale steps that run again. `plan` is the one with which the run continues.

    `reruns` starts with the steps that run again anyway, and grows. The files of `unchecked` steps do not matter.
    """

    def __init__(
        self,
        run: RunView,
        plan: Plan,
        reruns: _Paths,
        policy: Policy,
        unchecked: _Paths | None = None,
        *,
        is_upgrade: bool = False,
    ) -> None:
        self._run = run
        self._plan = plan
        self._reruns = reruns
        self._policy = policy
        self._unchecked = unchecked or _Paths()
        self._is_upgrade = is_upgrade
        self._by_node = run.status not in FINAL or has_async_flow(run.plan)
        self._nodes = run_nodes(run)
        self._steps = {step.path: step for step in walk_steps(run.steps)}
        self._added = {addition.path: addition.plan for addition in run.added}
        self._followers: dict[str, set[str]] = {}  # by node path
        effects = [step for step in self._steps.values() if step.path not in reruns and self._has_effect(step)]
        self._effects = _Paths(step.path for step in effects)
        self._around_effects = {path for step in effects for path in _enclosing(step.path)}
        self._excluded = excluded_nodes(run, plan, set())
        self._excludes_effect = any(step.reason == NOT_SELECTED for step in effects)

    async def decide(self, source: RunReader, base: Path) -> StaleSteps:
        records = await read_records(source, self._run)
        edited = records.changed_definitions(self._plan, records.inherited_definitions or ())
        is_copy = Path(self._run.flow_base).resolve() != base.resolve() and not split_base(self._run.flow_base)  # noqa: ASYNC240
        reruns: Reruns = self._reruns.__contains__
        rerun: list[FileChange] = []
        # A step that reruns no longer accounts for its changes to files, which can make further steps stale.
        while True:
            changes = await changed_files(source, records, base, reruns)
            changes += (FileChange.of_definition(name) for name in edited if not reruns(name))
            changes = [change for change in changes if change.step not in self._unchecked]
            if changes and self._policy == "fail":
                raise _refusal(self._run, changes)
            # In a fresh copy of the directory, every timestamp is new.
            allowed = [change for change in changes if self._may_rerun(change) and (change.is_recorded or not is_copy)]
            chosen = list(filter(self._should_rerun, allowed))
            if not chosen:
                return StaleSteps(rerun, changes, allowed, self._by_node, self._excluded)
            for change in chosen:
                self._reruns.add(self._dependents(self._start(change)))
            rerun += chosen

    def _start(self, change: FileChange) -> str:
        """Return the step or the node that runs again for a change."""
        is_whole = self._by_node or (self._is_upgrade and not change.is_recorded)
        return plan_path(change.step) if is_whole else change.step

    def _should_rerun(self, change: FileChange) -> bool:
        node = self._nodes.get(change.node)
        if self._policy is not None or node is None:
            return self._policy == "rerun"
        is_script = change.is_code and not isinstance(node.action, PythonAction)
        if change.is_inconclusive and self._repeats_ordinary_step(self._start(change)):
            return False
        return _is_repeatable(node) or (self._is_upgrade and is_script)

    def _repeats_ordinary_step(self, start: str) -> bool:
        affected = _Paths(self._dependents(start))
        for step in self._steps.values():
            if step.status == "succeeded" and not step.children and step.path in affected:
                node = self._nodes.get(plan_path(step.path))
                if step.path not in self._reruns and not (node is not None and _is_repeatable(node)):
                    return True
        return False

    def _may_rerun(self, change: FileChange) -> bool:
        """Return whether a step can run again without repeating an irreversible one or interrupting a map."""
        start = self._start(change)
        if change.is_suspicion or start in self._effects:
            return False
        if not self._around_effects.isdisjoint(self._dependents(start)):
            return False
        root = self._steps.get(root_name(start))
        if self._excludes_effect and root is not None and root.reason in (REUSED, NOT_SELECTED):
            return False
        if not self._by_node:
            return True
        # An upgrade, which also serves the retry of an unfinished run, can name only the selected nodes of the plan.
        if start in self._excluded or (not self._is_upgrade and has_async_flow(self._run.plan)):
            return False
        layers = (self._steps.get(path) for path in _enclosing(change.step))
        is_partial = any(step and step.status not in FINAL and (step.map_total or step.rounds) for step in layers)
        return not is_partial and not any(path in self._added for path in _enclosing(change.step) - {change.step})

    def _has_effect(self, step: StepView) -> bool:
        """Return whether a step is `once` or has an undo, and has started here or in the run that it is reused from."""
        node = self._nodes.get(step.path) or self._nodes.get(plan_path(step.path))
        if node is None or not (step.started_at or step.reason == NOT_SELECTED):
            return False
        nodes: list[Node] = [node]
        if step.reason in (REUSED, NOT_SELECTED) and (block := node.action.opens()) is not None:
            nodes += (inner for _, inner, _ in walk_nodes(self._run.plan, self._run.plan.blocks[block]))
        elif step.map_total is not None or step.rounds is not None:
            return False  # Its items or iterations answer for themselves.
        return any(node.effect == "once" or node.undo is not None for node in nodes)

    def _dependents(self, start: str) -> Iterator[str]:
        """Yield the steps that run again if this one does, including itself."""
        yield from self._downstream(start)
        if self._excluded:
            # A reused step that runs again starts the excluded nodes whose results it needs.
            root = root_name(start)
            for name in self._excluded - excluded_nodes(self._run, self._plan, {root}, [root]):
                yield from self._downstream(name)

    def _downstream(self, start: str) -> Iterator[str]:
        """Yield a step, and its dependents, `finally` steps and later iterations at each level of its path."""
        yield start
        plan = self._plan
        block: Block | None = plan.root
        prefix = ""
        for part in _PART.findall(start):
            name = part.partition("[")[0]
            node = None if block is None else next((node for node in block.nodes if node.name == name), None)
            if block is None or node is None:
                return
            # Items share a node path, but each may have added other nodes. In such a run, followers are recomputed.
            if (key := plan_path(prefix + name)) not in self._followers or self._added:
                self._followers[key] = downstream_nodes(block, name) | {final.name for final in block.finals}
            yield from (prefix + follower for follower in self._followers[key])
            if node.repeat is not None and part.count("[") == len(node.layers):
                loop, _, index = (prefix + part).removesuffix("]").rpartition("[")
                rounds = (self._steps[loop].rounds or 0) if loop in self._steps else 0
                yield from (f"{loop}[{later}]" for later in range(int(index) + 1, rounds + 1))
            plan = self._added.get(prefix + part, plan)
            index_of_block = GROUP if prefix + part in self._added else node.action.opens()
            block = None if index_of_block is None else plan.blocks[index_of_block]
            prefix += f"{part}/"


def _is_repeatable(node: Node) -> bool:
    return node.cache is not None or node.effect == "pure" or isinstance(node.action, ValueAction)


def _refusal(run: RunView, changes: Sequence[FileChange]) -> UsageError:
    return UsageError(
        f"run {run.run_id} has stale steps: {'; '.join(describe_changes(changes))}",
        hint="`graft retry --stale rerun` recomputes them in a finished run, and `--stale keep` keeps their results",
    )
