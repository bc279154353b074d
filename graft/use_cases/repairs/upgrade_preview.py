"""The description, node by node, of moving a run to a changed flow.

The service's `RetryEffect` says which steps run again. This only adds the reasons.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from attrs import frozen

from graft.api.json_records import walk_steps
from graft.errors import RunConflict
from graft.plan.calls import is_function
from graft.plan.flow_paths import inherit_flow_paths
from graft.plan.migration import NodeChange, compare_plans
from graft.plan.partial_runs import isolate_like
from graft.plan.targets import with_same_targets
from graft.statuses import BLOCKED_BY_FAILURE, FINAL, NEVER_STARTED, NOT_SELECTED, REUSED
from graft.use_cases.explanations.failures import undone_steps
from graft.use_cases.explanations.outline import plan_path, topological_order

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from graft.api.inspection import RetryEffect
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


def as_selected(view: RunView, flow: Plan) -> Plan:
    """Return the plan that a run gets from `flow`, which differs if it was started with `--only` or `--up-to`."""
    flow = inherit_flow_paths(view.plan, flow)
    if view.plan.up_to:
        return with_same_targets(view.plan, flow)
    is_partial = any(step.reason in (NOT_SELECTED, REUSED) for step in view.steps)
    return isolate_like(view.plan, flow) if is_partial else flow


def upgrade_effects(
    view: RunView, plan: Plan, keep: Sequence[str], effect: RetryEffect, stale: Mapping[str, str] | None = None
) -> Iterator[NodeEffect]:
    """Yield the effect on every node of both flows. A scope is reported as a unit unless its children differ.

    `stale` gives the reason for each node that reruns because its files changed.
    """
    plan = as_selected(view, plan)
    changes = {change.path: change for change in compare_plans(view.plan, plan, keep, stale or ())}
    yield from _Description(view, plan, changes, effect, stale or {}).of_block(plan.root, "")
    yield from (NodeEffect(path, "gone") for path, change in changes.items() if change.fate == "gone")


def describe_effects(effects: Sequence[NodeEffect]) -> Iterator[str]:
    """Yield one line per kind of effect, listing the affected nodes."""
    for word, text in EFFECT_LABELS.items():
        if names := [fate.text for fate in effects if fate.kind == word]:
            yield f"  {text}: {', '.join(names)}"


class _Description:
    """The effects of one upgrade. Its sets hold the paths of nodes, each of which stands for all its items."""

    def __init__(
        self, view: RunView, plan: Plan, changes: dict[str, NodeChange], effect: RetryEffect, stale: Mapping[str, str]
    ) -> None:
        self._plan = plan
        self._changes = changes
        self._stale = stale
        self._undone = set(map(plan_path, undone_steps(view.steps)))
        self._repeated = set(map(plan_path, effect.rerun))
        self._reopened = set(map(plan_path, effect.reopened))
        self._excluded = {step.path for step in view.steps if step.reason == NOT_SELECTED}
        self._is_finished = view.status in FINAL
        self._started: set[str] = set()
        self._live: set[str] = set()
        self._discarded: dict[str, set[str]] = {}  # the statuses of the steps that run again
        rerun = set(effect.rerun)
        for step in walk_steps(view.steps):
            is_blocked = step.reason == BLOCKED_BY_FAILURE and not self._is_finished
            if (step.started_at or step.status in ("succeeded", "skipped")) and not is_blocked:
                path = plan_path(step.path)
                self._started.add(path)
                if step.status not in FINAL:
                    self._live.add(path)
                if step.path in rerun or step.reason == NEVER_STARTED:
                    self._discarded.setdefault(path, set()).add(step.status)

    def of_block(self, block: Block, prefix: str) -> list[NodeEffect]:
        effects: list[NodeEffect] = []
        running: set[str] = set()  # the nodes so far that run, in whole or in part
        caught: dict[str, list[str]] = {}  # the nodes whose failures each node handles
        for node in block.nodes:
            for catch in node.catch:
                caught.setdefault(catch.to, []).append(node.name)
        for node in (*topological_order(block.nodes), *block.finals):
            path = prefix + node.name
            dependencies = (*node.needs, *node.after, *caught.get(node.name, ()))
            before = next((name for name in dependencies if name in running), None)
            fallback = f"after {before}" if before else "`finally` always runs" * (node in block.finals)
            own = self._of_node(node, path, fallback)
            if path in self._reopened or any(effect.kind in ("rerun", "new") for effect in own):
                running.add(node.name)
            effects += own
        return effects

    def _of_node(self, node: Node, path: str, fallback: str) -> list[NodeEffect]:
        """Return the effect on a node, or on its children if only some are affected."""
        change = self._changes.get(path)
        fate = "same" if change is None else change.fate
        if path in self._excluded and path not in self._repeated:
            return [NodeEffect(path, "excluded")]
        if fate == "new":
            return [NodeEffect(path, "new")]
        if path not in self._started:
            is_changed = fate == "changed"
            return [NodeEffect(path, "new", "changed before it started") if is_changed else NodeEffect(path, "later")]
        if is_function(node) and (path in self._repeated or path in self._live):
            return [NodeEffect(path, "replay", "up to the failure" if self._has_failed(path) else "")]

        opened = node.action.opens()
        continues = path in self._reopened or (path in self._live and path not in self._repeated)
        if opened is not None and continues:
            inner = self.of_block(self._plan.blocks[opened], f"{path}/")
            if any(effect.kind not in ("keep", "later") for effect in inner):
                return inner
        elif path in self._discarded or path in self._repeated:
            in_part = "in some items or iterations" if continues or "/" in path else ""
            return [NodeEffect(path, "rerun", self._reason(path, fate) or fallback or in_part)]
        return [NodeEffect(path, "keep")]

    def _reason(self, path: str, fate: str) -> str:
        if fate == "changed":
            return self._stale.get(path, "it has changed")
        if path in self._excluded:
            return "its result is now needed"
        if path in self._undone:
            return "it was undone"
        if self._has_failed(path):
            return "it was skipped" if self._discarded[path] == {"skipped"} else FAILED
        return ""

    def _has_failed(self, path: str) -> bool:
        return self._is_finished and bool(self._discarded.get(path, set()) - {"succeeded"})


def check_same_flow(view: RunView, plan: Plan) -> None:
    """Raise RunConflict if `plan` belongs to a different flow than the run."""
    if plan.name != view.name:
        raise RunConflict(f"run {view.run_id} belongs to the flow {view.name}, not {plan.name}")
