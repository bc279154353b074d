"""An indexed outline of a run, from which the other read models take their steps."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Literal

from attrs import evolve

from graft.api.inspection import MAX_STEPS, OutlineQuery, RunOutline
from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import StepView
from graft.errors import unknown_step
from graft.plan import Node
from graft.plan.undo_blocks import undone_path
from graft.statuses import BAD, FINAL, INTERRUPTED, NEVER_STARTED
from graft.use_cases.explanations.inspection.records import StepNode, build_from
from graft.use_cases.explanations.outline import layer_depth, plan_path, run_calls, run_nodes
from graft.use_cases.explanations.run_tree import RunTree


class OutlineTree(RunTree):
    """A `RunTree` with item counts, and with placeholders for the nodes of groups and sub-flows that have not started.

    The placeholders keep the layout of a graph stable while the run progresses.
    """

    def __init__(self, outline: RunOutline) -> None:
        self.outline = outline
        self.counts = {entry.path: entry.counts for entry in outline.counts}
        super().__init__(evolve(outline.view, steps=tuple(map(_Placeholders(outline).fill, outline.view.steps))))

    def require(self, path: str) -> StepView:
        """Return a step, or raise UnknownRun."""
        if path not in self.steps:
            raise unknown_step(f"run {self.view.run_id} has no step {path[:200]}")
        return self.steps[path]

    def walk(self, scope: str = "", depth: int = 0) -> Iterator[tuple[StepView, int]]:
        """Yield the descendants of a scope with their depth, parents first."""
        for step in self.steps_in(scope):
            yield step, depth
            yield from self.walk(step.path, depth + 1)

    def shape(self, step: StepView) -> Literal["step", "scope", "map", "loop"]:
        node = self.node(step)
        if node is not None and (layer := node.layer(layer_depth(step.path))) is not None:
            return layer
        if step.map_total is not None:  # the undo of a map
            return "map"
        return "scope" if step.children or (node is not None and node.action.opens() is not None) else "step"

    def step_counts(self) -> dict[str, int]:
        """Count the steps that do work by status. A step with children or items is represented by those."""
        counts = Counter(self.view.counts)
        counts.subtract(step.status for step in walk_steps(self.outline.view.steps))  # leaves the unlisted ones
        for step in self.steps.values():
            if self.is_checked(step) or not (step.children or self.counts.get(step.path)):
                counts[self.view.condition_of(step)] += 1
        return dict(sorted((+counts).items()))

    def _duration(self, step: StepView) -> tuple[int | None, int | None]:
        """Return `StepNode.took_ms` and `StepNode.counting_from`."""
        view = self.view
        if step.started_at is None or view.condition_of(step) == INTERRUPTED:
            return None, None
        stopped_at, continued_at = view.idle[-1] if view.idle else (0, step.started_at)
        if step.ended_at is not None or not continued_at:
            return view.step_ms(step, stopped_at), None
        active_since = max(continued_at, step.started_at)
        return None, active_since - (view.step_ms(step, active_since) or 0)

    def describe(self, step: StepView, root: str = "") -> StepNode:
        """Describe a step for a response that starts at the scope `root`."""
        parent, undo = self.scope(step.path), self.undos.get(step.path)
        took_ms, counting_from = self._duration(step)
        return build_from(
            StepNode,
            step,
            parent="" if parent == root else parent,
            name=step.path.rpartition("/")[2],
            label=step.item,
            shape=self.shape(step),
            role="undo" if undone_path(step.path) else "finally" if self.is_final(step) else "body",
            status=self.view.condition_of(step),
            took_ms=took_ms,
            counting_from=counting_from,
            counts=self.counts.get(step.path, {}),
            is_undone=undo is not None and self._is_complete(undo),
            line="" if step.call is None else step.call.line,
        )

    def _is_complete(self, undo: StepView) -> bool:
        """Return whether an undo succeeded in every part."""
        statuses = {undo.status, *self.counts.get(undo.path, ())}
        return statuses == {"succeeded"} and all(map(self._is_complete, undo.children))


async def read_shape(reader: RunReader, run_id: str, path: str) -> str:
    """Return the shape of a step, or raise UnknownRun. The empty path is the run's own scope."""
    if not path:
        return "scope"
    tree = OutlineTree(await reader.inspect(OutlineQuery(run_id, path)))
    return tree.shape(tree.require(path))


class _Placeholders:
    def __init__(self, outline: RunOutline) -> None:
        self._nodes, self._remaining = run_nodes(outline.view), MAX_STEPS
        self._members: dict[str, list[Node]] = {}
        calls = {plan_path(step.path) for step, _ in run_calls(outline.view)}
        for path, node in self._nodes.items():
            if undone_path(path) is None and path not in calls:
                self._members.setdefault(path.rpartition("/")[0], []).append(node)

    def fill(self, step: StepView) -> StepView:
        children = step.children or self._planned(step)
        return evolve(step, children=tuple(map(self.fill, children))) if children else step

    def _planned(self, step: StepView) -> tuple[StepView, ...]:
        if step.status in ("running", "succeeded", *BAD) or (step.started_at and step.status != "queued"):
            return ()
        node = self._nodes.get(path := plan_path(step.path))
        if node is None or node.action.opens() is None or node.layer(layer_depth(step.path)) or self._remaining < 0:
            return ()
        members = self._members.get(path, ())
        self._remaining -= len(members)
        status, reason = (step.status, step.reason or NEVER_STARTED) if step.status in FINAL else ("pending", "")
        return tuple(StepView(f"{step.path}/{n.name}", n.name, n.kind, status, reason=reason) for n in members)
