"""Node-by-node preview of moving a run to a changed flow.

This mirrors the rules in `graft.engine.operations.upgrade`: a changed node that has started reruns, along with its
dependents. In a finished run, or a finished scope that contains changes, so does every node that did not succeed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from attrs import evolve, frozen

from graft.api.runs import StepView, is_in_step
from graft.errors import RunConflict
from graft.plan.calls import is_function
from graft.plan.computed_limits import MAX_PARALLEL, expression_of
from graft.plan.migration import NodeChange, align_plan, compare_plans, nodes_of, short_hash
from graft.plan.undo_blocks import undone_path
from graft.statuses import BLOCKED_BY_FAILURE, FINAL, NOT_SELECTED
from graft.use_cases.analysis.exclusions import as_selected, excluded_nodes
from graft.use_cases.analysis.failures import undone_steps
from graft.use_cases.analysis.outline import plan_nodes, plan_path, topological_order
from graft.use_cases.analysis.retry_preview import Migration

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from graft.api.runs import RunView
    from graft.plan import Block, Node, Plan

EffectKind = Literal["keep", "rerun", "new", "gone", "later", "replay", "excluded"]
FAILED = "it did not succeed"
EFFECT_LABELS: dict[EffectKind, str] = {
    "keep": "keeps",
    "rerun": "runs again",
    "replay": "replays its history",
    "new": "new",
    "gone": "removed",
    "later": "pending",
    "excluded": "not selected",
}


@frozen
class NodeEffect:
    """The effect of an upgrade on one node."""

    path: str
    kind: EffectKind
    reason: str = ""

    @property
    def text(self) -> str:
        return f"{self.path} ({self.reason})" if self.reason else self.path


def upgrade_effects(
    view: RunView, plan: Plan, keep: Sequence[str], stale: Mapping[str, str] | None = None
) -> Iterator[NodeEffect]:
    """Yield the effect on every node of both flows. A scope is reported as a unit unless its children differ.

    `stale` gives the reason for each node that reruns because its files changed.
    """
    plan = as_selected(view, plan)
    changes = {change.path: change for change in compare_plans(view.plan, plan, keep, stale or ())}
    yield from _UpgradePlanner(view, plan, changes, stale or {}).plan_block(plan.root, "")
    yield from (NodeEffect(path, "gone") for path, change in changes.items() if change.fate == "gone")


def plan_migration(view: RunView, flow: Plan, stale: Mapping[str, str], keep: Sequence[str] = ()) -> Migration:
    """Apply a new plan to the view of a run, so that the rules of a retry predict the upgrade step by step."""
    plan = align_plan(view.plan, as_selected(view, flow))
    changes = {change.path: change for change in compare_plans(view.plan, plan, keep, stale)}
    nodes, changed = plan_nodes(plan), dict[str, bool]()
    added = [path for path, change in changes.items() if change.fate == "new"]

    def migrate(steps: tuple[StepView, ...], parent: str) -> Iterator[StepView]:
        for step in steps:
            # Calls and undos are not nodes of the plan, so no change applies to them directly.
            change = None if step.call or undone_path(step.path) else changes.get(plan_path(step.path))
            if change is None or (change.fate == "same" and not change.is_inside):
                yield step
            elif change.fate != "gone":
                # A step that only contains changes is reopened, which takes children to keep.
                restarts = change.fate != "same" or not step.children
                changed[step.path] = restarts
                yield evolve(step, children=() if restarts else tuple(migrate(step.children, step.path)))
        if not any(step.path.startswith(f"{parent}[") for step in steps):  # the items of a map are not nodes
            for node in (nodes[path] for path in added if path.rpartition("/")[0] == plan_path(parent)):
                yield StepView(f"{parent}/{node.name}" if parent else node.name, node.name, node.kind, "pending")

    migrated = evolve(view, plan=plan, steps=tuple(migrate(view.steps, "")))
    effects = list(upgrade_effects(view, plan, keep, stale))
    interrupted = [effect.path for effect in effects if effect.kind in ("rerun", "new")]
    return Migration(migrated, changed, interrupted, [effect.path for effect in effects if effect.kind == "gone"])


def describe_effects(effects: Sequence[NodeEffect]) -> Iterator[str]:
    """Yield one line per kind of effect, listing the affected nodes."""
    for word, text in EFFECT_LABELS.items():
        if names := [fate.text for fate in effects if fate.kind == word]:
            yield f"  {text}: {', '.join(names)}"


class _UpgradePlanner:
    def __init__(self, view: RunView, plan: Plan, changes: dict[str, NodeChange], stale: Mapping[str, str]) -> None:
        self._stale = stale
        self._plan, self._changes, self._is_finished = plan, changes, view.status in FINAL
        self._undone = {plan_path(path) for path in undone_steps(view.steps)} if self._is_finished else set()
        self._statuses: dict[str, set[str]] = {}  # by node, including its map items
        self._add_statuses(view.steps, is_kept=False)
        finished = {path for path, statuses in self._statuses.items() if statuses <= FINAL and statuses != {"skipped"}}
        self._reopened = {path for path, change in changes.items() if change.is_inside and path in finished}
        rerun = {path for path, change in changes.items() if change.fate != "same" or change.is_inside}
        rerun |= {step.path for step in view.steps if self._did_fail(step.path)}
        self._excluded = excluded_nodes(view, plan, rerun)
        self._included = {step.path for step in view.steps if step.reason == NOT_SELECTED} - self._excluded

    def _add_statuses(self, steps: Sequence[StepView], *, is_kept: bool) -> None:
        """Record steps. Those in a scope that has succeeded and stays closed are kept, even if they failed."""
        for step in steps:
            path = plan_path(step.path)
            if step.reason == BLOCKED_BY_FAILURE and not (self._is_finished or is_kept):
                continue  # The new plan decides whether it is still blocked.
            if (step.started_at or step.status in ("succeeded", "skipped")) and undone_path(step.path) is None:
                self._statuses.setdefault(path, set()).add("succeeded" if is_kept else step.status)
            change = self._changes.get(path)
            is_reopened = (change and change.is_inside) or any(is_in_step(undone, path) for undone in self._undone)
            self._add_statuses(step.children, is_kept=is_kept or (step.status == "succeeded" and not is_reopened))

    def plan_block(self, block: Block, prefix: str) -> list[NodeEffect]:
        effects: list[NodeEffect] = []
        rerun: dict[str, str] = {}  # new or rerun nodes, which force their dependents to rerun
        for node in (*topological_order(block.nodes), *block.finals):
            path = prefix + node.name
            change, started = self._changes.get(path), path in self._statuses
            before = next((rerun[name] for name in _dependencies(block, node) if name in rerun), None)
            reason = self._rerun_reason(path, change) or (None if before is None else f"after {before}")
            if reason is None and node in block.finals and started:
                reason = "`finally` always runs"
            if path in self._excluded:
                effects.append(NodeEffect(path, "excluded"))
            elif change is not None and change.fate == "new":
                effects.append(NodeEffect(path, "new"))
                rerun[node.name] = node.name
            elif is_function(node) and started:
                effects.append(NodeEffect(path, "replay", "up to the failure" if self._did_fail(path) else ""))
            elif reason is not None and started:
                effects.append(NodeEffect(path, "rerun", reason))
                rerun[node.name] = node.name
            elif reason is not None and change is not None and change.fate == "changed":
                effects.append(NodeEffect(path, "new", "changed before it started"))
            elif not started:
                effects.append(NodeEffect(path, "later"))
            else:
                effects += self._retained_effects(node, path, change, rerun)
        return effects

    def _retained_effects(
        self, node: Node, path: str, change: NodeChange | None, rerun: dict[str, str]
    ) -> list[NodeEffect]:
        """Return the effect on an unchanged node, or on its children if any are affected."""
        opened, whole = node.action.opens(), [NodeEffect(path, "keep")]
        is_live = not self._statuses[path] <= FINAL
        replays = is_live and opened is not None and _has_function(self._plan, opened)
        if opened is None or change is None or not (change.is_inside or replays or self._did_fail(path)):
            return whole
        inner = self.plan_block(self._plan.blocks[opened], f"{path}/")
        if path in self._reopened or any(effect.kind == "rerun" for effect in inner):
            rerun[node.name] = node.name
        if path in self._reopened and (limit := _describe_keep_limit(node)):
            inner = [evolve(effect, reason=limit) if effect.kind == "keep" else effect for effect in inner]
        return inner if any(effect.kind not in ("keep", "later") for effect in inner) else whole

    def _rerun_reason(self, path: str, change: NodeChange | None) -> str | None:
        if change is not None and change.fate == "changed":
            return self._stale.get(path, "it has changed")
        if path in self._included:
            return "its result is now needed"
        if path in self._undone:
            return "it was undone"
        if self._did_fail(path) and not any(other.startswith(f"{path}/") for other in self._statuses):
            return "it was skipped" if self._statuses[path] == {"skipped"} else FAILED
        return None

    def _did_fail(self, path: str) -> bool:
        """Return whether a retry would rerun the node or one of its children."""
        if any(undone.startswith(f"{path}/") for undone in self._undone):
            return True
        is_retried = self._is_finished or any(is_in_step(path, scope) for scope in self._reopened)
        return is_retried and not self._statuses.get(path, {"succeeded"}) <= {"succeeded"}


def _describe_keep_limit(node: Node) -> str:
    """Return which part of a reopened loop or map keeps its unchanged steps, or "" if all of it does."""
    if node.repeat is not None:
        return f"only in the first iteration of {node.name}"
    if node.for_each is not None and (node.for_each.max_parallel or expression_of(node, MAX_PARALLEL)):
        return f"only in the first `max_parallel` items of {node.name}"
    return ""


def _has_function(plan: Plan, block: int) -> bool:
    """Return whether a block is or contains an async flow."""
    nodes = nodes_of(plan.blocks[block])
    inner = (opened for node in nodes if (opened := node.action.opens()) is not None)
    return any(map(is_function, nodes)) or any(_has_function(plan, number) for number in inner)


def _dependencies(block: Block, node: Node) -> Iterator[str]:
    yield from (*node.needs, *node.after)
    yield from (child.name for child in block.nodes if any(catch.to == node.name for catch in child.catch))


def describe_upgrade(
    view: RunView, plan: Plan, keep: tuple[str, ...], stale: dict[str, str] | None = None
) -> list[str]:
    """Describe what an upgrade will do. Raises RunConflict if `plan` belongs to a different flow."""
    if plan.name != view.name:
        raise RunConflict(f"run {view.run_id} belongs to the flow {view.name}, not {plan.name}")
    plan = as_selected(view, plan)
    hashes = "to new code" if plan == view.plan else f"from plan {short_hash(view.plan)} to {short_hash(plan)}"
    head = f"upgrade {view.run_id} ({view.name}) {hashes}, generation {view.generation + 1}"
    return [head, *describe_effects(list(upgrade_effects(view, plan, keep, stale)))]
