"""Decide what `graft upgrade` does about finished steps whose files have changed."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import frozen

from graft.api.bundles import split_base
from graft.api.json_records import walk_steps
from graft.plan.actions import PythonAction
from graft.plan.targets import with_same_targets
from graft.statuses import FINAL
from graft.use_cases.analysis.changed_files import FileChange, changed_files, walk_nodes
from graft.use_cases.analysis.outline import downstream_nodes, plan_path
from graft.use_cases.analysis.retry_preview import Migration, reopened_scopes
from graft.use_cases.analysis.reused_types import check_reused_types
from graft.use_cases.analysis.upgrade_preview import FAILED, plan_migration, upgrade_effects

if TYPE_CHECKING:
    from graft.api.protocol import RunReader
    from graft.api.runs import RunView
    from graft.plan import Plan


@frozen
class StaleSteps:
    """The changes that make a node run again, and those that are only reported."""

    rerun: Sequence[FileChange]
    kept: Sequence[FileChange]

    @property
    def reasons(self) -> dict[str, str]:
        return {change.node: f"{change.file} has changed" for change in self.rerun}


async def stale_steps(
    source: RunReader, run: RunView, plan: Plan, base: Path, keep: Sequence[str], *, may_import: bool = True
) -> StaleSteps:
    """Find the steps that the plans alone would keep, although their files have changed.

    Without `may_import`, no annotation is read, so a result that may be a Decimal is rejected more often.
    """
    plan = with_same_targets(run.plan, plan)

    def retained(changes: Sequence[FileChange], reasons: dict[str, str]) -> list[FileChange]:
        reused_paths = {
            fate.path
            for fate in upgrade_effects(run, plan, keep, reasons)
            if fate.kind == "keep" or fate.reason == FAILED
        }
        if run.status in FINAL:  # a node in a map can rerun for some items and be kept for others
            reused_paths.update(_kept_nodes(plan_migration(run, plan, reasons, keep)))
        return [change for change in changes if _is_in(change.node, reused_paths) and not _is_in(change.node, keep)]

    reused = [
        fate.path
        for fate in upgrade_effects(run, plan, keep, {})
        if fate.kind == "keep" and not _is_in(fate.path, keep)
    ]
    if may_import:
        await check_reused_types(source, run, plan, base, reused, "--keep {node}")
    else:
        await check_reused_types(source, run, plan, None, reused, "use `graft upgrade`, which reads annotations")
    changes = retained(await changed_files(source, run, base, (node.name for node in run.plan.root.nodes)), {})
    rerun = [change for change in changes if _can_rerun(run, base, change)]
    return StaleSteps(rerun, retained(changes, StaleSteps(rerun, ()).reasons))


def _kept_nodes(migration: Migration) -> Iterator[str]:
    """Yield the nodes of which a retry keeps a successful step."""
    for scope in reopened_scopes(migration.view, None, changed=migration.changed):
        yield from (plan_path(step.path) for step in scope.kept if step.status == "succeeded")


def stale_warning(change: FileChange, run_id: str, flags: str) -> str:
    command = f"graft retry {run_id} --from {change.node.partition('/')[0]}{flags}"
    event = change.suspicion or "has changed"
    return f"warning: {change.text} {event}, but the earlier result is kept; `{command}` recomputes it"


def _is_in(path: str, nodes: Iterable[str]) -> bool:
    return any(f"{path}/".startswith(f"{node}/") for node in nodes)


def _can_rerun(run: RunView, base: Path, change: FileChange) -> bool:
    """Return whether the change is reason enough to repeat the node and its followers.

    It is not if the file may be a database that the step writes, a module shared with the task that was fixed, or a
    fresh copy; nor if that would repeat an irreversible step or interrupt a map.
    """
    nodes = {path: node for path, node, _ in walk_nodes(run.plan, run.plan.root)}
    is_copy = Path(run.flow_base).resolve() != base.resolve() and split_base(run.flow_base) is None
    if not change.is_code or is_copy or isinstance(nodes[change.node].action, PythonAction):
        return False
    root = change.node.partition("/")[0]
    affected = {root, *downstream_nodes(run.plan.root, root)}
    for step in walk_steps(tuple(step for step in run.steps if step.node in affected)):
        node = nodes.get(path := plan_path(step.path))
        if node is not None and step.started_at and (node.effect == "once" or node.undo is not None):
            return False
        if node is not None and node.layers and step.status not in FINAL and _is_in(change.node, [path]):
            return False
    return True
