"""The header and the graph of a run."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final

from attrs import evolve

from graft.api.inspection import MAX_STEPS, RunOutline
from graft.api.json_records import walk_steps
from graft.api.runs import RunView, StepView, is_in_step
from graft.ids import HOOK_MARK
from graft.plan.actions import WaitAction
from graft.plan.calls import is_async
from graft.plan.tags import displayed
from graft.plan.undo_blocks import undone_path
from graft.reasons import parked_paths, parse_reason
from graft.statuses import FINAL, MANUAL
from graft.use_cases.explanations.inspection.nurseries import NURSERY, Nursery, nest
from graft.use_cases.explanations.inspection.records import (
    GraphEdge,
    OperationName,
    RunDetail,
    RunGraph,
    RunLink,
    StepNode,
    build_from,
)
from graft.use_cases.explanations.inspection.tree import OutlineTree
from graft.use_cases.explanations.outline import run_nodes
from graft.use_cases.explanations.run_tree import is_item

MAX_EDGES: Final = 10 * MAX_STEPS


def run_detail(outline: RunOutline, now: int) -> RunDetail:
    view = outline.view
    waits = (node.action for node in run_nodes(view).values() if isinstance(node.action, WaitAction))
    leaves = () if view.error is None else view.error.leaves()
    return build_from(
        RunDetail,
        view,
        status=view.condition,
        took_ms=view.took_ms(now),
        doc=view.plan.doc,
        labels=dict(view.plan.labels),
        params=displayed(view.params),
        outputs=displayed(view.outputs),
        state=displayed(view.state),
        failed_step=next((origin.node for leaf in leaves for origin in leaf.origins()), ""),
        up_to=view.plan.up_to,
        counts=OutlineTree(outline).step_counts(),
        signals=tuple(sorted({wait.signal for wait in waits if wait.signal})),
        operations=tuple(_operations(view)),
        parent=view.run_id.rpartition(HOOK_MARK)[0] or None,
        hooks=tuple(build_from(RunLink, hook, status=hook.condition) for hook in view.hooks),
        last_event=outline.seq,
        is_async=is_async(view.plan.root),
    )


def _operations(view: RunView) -> Iterator[OperationName]:
    if view.status in FINAL:
        if view.status != "succeeded":
            yield "retry"
        return
    yield "cancel"
    if not view.paused:
        yield "pause"
    else:
        yield "unpause" if view.paused == MANUAL and not view.is_left else "resume"
    if _has_step_that_gave_up(view):
        yield "retry"


def _has_step_that_gave_up(view: RunView) -> bool:
    if any(step.status == "waiting" and parse_reason(step.reason).kind == "gave_up" for step in walk_steps(view.steps)):
        return True
    # An outline omits map items. `waiting` names them, but also the steps of awaited runs, as `RUN/STEP`.
    paths = parked_paths(view.waiting or "")
    scopes = [step.path for step in view.steps if step.status not in FINAL and step.status != "waiting"]
    return any(is_in_step(path, scope) for path in paths for scope in scopes)


def run_graph(outline: RunOutline, root: str = "") -> RunGraph:
    """Return the graph of a run, or of the scope at the path `root`. Raises UnknownRun."""
    tree = OutlineTree(outline)
    if root:
        tree.require(root)
    steps = [step for step, _ in tree.walk(root)]
    shown = {step.path: step for step in steps[:MAX_STEPS]}
    nurseries = {
        scope: nest(scope, [step for step in tree.steps_in(scope) if step.path in shown]) for scope in (root, *shown)
    }
    nodes = {node.path: node for node in _nodes(tree, nurseries, nurseries[root], "")}
    edges = (edge for scope, top in nurseries.items() for edge in (*_scope_edges(tree, scope), *_call_edges(top)))
    siblings = (edge for edge in edges if _are_siblings(nodes.get(edge.source), nodes.get(edge.target)))
    drawn = tuple(islice(siblings, MAX_EDGES))
    is_truncated = outline.is_truncated or len(shown) < len(steps) or len(drawn) == MAX_EDGES
    return RunGraph(tree.view.condition, outline.seq, tuple(nodes.values()), drawn, is_truncated)


def _are_siblings(source: StepNode | None, target: StepNode | None) -> bool:
    return source is not None and target is not None and source.parent == target.parent


def _nodes(
    tree: OutlineTree, by_scope: Mapping[str, Nursery[StepView]], nursery: Nursery[StepView], parent: str
) -> Iterator[StepNode]:
    """Yield the members of a scope or a nursery, each followed by its own."""
    for member in nursery.members:
        if isinstance(member, Nursery):
            yield _describe_nursery(tree, member, parent)
            yield from _nodes(tree, by_scope, member, member.path)
        else:
            yield evolve(tree.describe(member), parent=parent)
            yield from _nodes(tree, by_scope, by_scope[member.path], member.path)


def _describe_nursery(tree: OutlineTree, nursery: Nursery[StepView], parent: str) -> StepNode:
    steps, status = list(nursery.steps()), nursery.status
    started_at = min((step.started_at for step in steps if step.started_at), default=None)
    ended_at = max(step.ended_at or 0 for step in steps) if status in FINAL else None
    box = StepView(nursery.path, NURSERY, NURSERY, status, started_at=started_at, ended_at=ended_at)
    return evolve(tree.describe(box), parent=parent, name=NURSERY, shape="scope", line=nursery.line)


def _call_edges(nursery: Nursery[StepView]) -> Iterator[GraphEdge]:
    yield from (GraphEdge(source, target, "needs") for source, target in nursery.edges)
    for member in nursery.members:
        if isinstance(member, Nursery):
            yield from _call_edges(member)


def _scope_edges(tree: OutlineTree, scope: str) -> Iterator[GraphEdge]:
    steps = [step for step in tree.steps_in(scope) if not is_item(step)]
    edges = [edge for step in steps for edge in _incoming(tree, step)]
    yield from edges
    finals = [step.path for step in steps if tree.is_final(step)]
    followed = {edge.source for edge in edges}
    followed.update(step.path for step in steps if step.call is not None)  # the function outlasts them
    last = [step.path for step in steps if step.path not in followed and step.path not in finals]
    dependent = {edge.target for edge in edges if edge.source in finals}
    yield from (GraphEdge(source, final, "finally") for final in finals if final not in dependent for source in last)


def _incoming(tree: OutlineTree, step: StepView) -> Iterator[GraphEdge]:
    subject, node = undone_path(step.path), tree.node(step)
    if subject is not None and tree.scope(subject) == tree.scope(step.path):
        yield GraphEdge(subject, step.path, "undo")
    if node is None or step.call is not None:
        return
    for source in tree.needs(step):
        upstream = tree.node(source)
        if upstream is not None and any(catch.to == node.name for catch in upstream.catch):
            yield GraphEdge(source.path, step.path, "catch")
        else:
            yield GraphEdge(source.path, step.path, "needs" if source.node in node.needs else "after")
