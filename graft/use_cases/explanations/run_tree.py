"""An index of a run's steps by scope, node and dependency, and the drawing of a plan with a run's state."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from attrs import evolve

from graft.api.json_records import walk_steps
from graft.api.runs import RunView, StepView
from graft.plan import Node, Plan
from graft.plan.calls import is_function
from graft.plan.types import problems, render_type
from graft.plan.undo_blocks import undone_path
from graft.reasons import parse_reason
from graft.statuses import BAD
from graft.use_cases.explanations.failures import undone_steps
from graft.use_cases.explanations.inspection.nurseries import Nursery, nest
from graft.use_cases.explanations.outline import layer_depth, plan_path, run_calls, run_nodes, walk, walk_call

REASON_PREFIX_LENGTH: Final = 150  # characters to compare, because a scope truncates the reason of a failure


class RunTree:
    """The steps of a possibly partial run view.

    A scope is identified by the path of the step that opened it. The root scope is "".
    """

    def __init__(self, view: RunView) -> None:
        self.view = view
        self.steps = {step.path: step for step in walk_steps(view.steps)}
        self.undos = {undone: step for step in self.steps.values() if (undone := undone_path(step.path)) is not None}
        self._nodes = run_nodes(view)
        self._finals = {path for _, path, _, is_final in walk(view.plan) if is_final}
        self._finals.update(path for call in run_calls(view) for path, _, is_final in walk_call(*call) if is_final)
        self._scopes = {child.path: step.path for step in self.steps.values() for child in step.children}
        self._named = {(self.scope(path), step.node): step for path, step in self.steps.items() if step.call is None}
        self._catchers: dict[str, list[str]] = {}
        for path, node in self._nodes.items():
            for catch in node.catch:
                self._catchers.setdefault(path.removesuffix(node.name) + catch.to, []).append(node.name)
        self._failures: dict[tuple[str, str], StepView | None] = {}
        self._races: dict[str, list[StepView]] = {}
        self._first_failed: dict[str, StepView | None] = {}

    def scope(self, path: str) -> str:
        """Return the scope that contains a step."""
        return self._scopes.get(path, "")

    def scopes(self, path: str) -> Iterator[str]:
        """Yield the scopes that enclose a step, innermost first."""
        while path:
            path = self.scope(path)
            yield path

    def steps_in(self, scope: str) -> tuple[StepView, ...]:
        return self.steps[scope].children if scope else self.view.steps

    def reason(self, scope: str) -> str:
        return self.steps[scope].reason if scope else self.view.reason

    def node(self, step: StepView) -> Node | None:
        """Return the step's node, or None if an upgrade removed it."""
        return self._nodes.get(step.path) or self._nodes.get(plan_path(step.path))

    def required_payload(self, step: StepView) -> str:
        """Return the type of the payload that a waiting step requires, or "" if it accepts a message without one."""
        node = self.node(step)
        if node is None or node.returns is None or not problems(node.returns, None):
            return ""
        return render_type(node.returns)

    def is_function(self, step: StepView) -> bool:
        """Return whether the step is the function of an async flow."""
        node = None if step.call is not None or undone_path(step.path) else self.node(step)
        return node is not None and is_function(node)

    def awaits_release(self, step: StepView) -> bool:
        """Return whether the step is parked because the release of its app cannot continue it."""
        has_other_cause = self.view.is_parked_by_exception or parse_reason(step.reason).awaits_finalization
        return bool(self.view.app) and step.parks_run and not has_other_cause

    def is_final(self, step: StepView) -> bool:
        """Return whether the step is a `finally` node."""
        return plan_path(step.path) in self._finals and not is_item(step)

    def is_iteration(self, step: StepView) -> bool:
        node = self.node(step)
        return node is not None and is_item(step) and node.layers[layer_depth(step.path) - 1 :][:1] == ("loop",)

    def is_checked(self, step: StepView) -> bool:
        """Return whether the step's child is its `check`."""
        node = self.node(step)
        check = None if node is None else node.check
        return check is not None and any(child.path == f"{step.path}/{check.name}" for child in step.children[:1])

    def needs(self, step: StepView) -> list[StepView]:
        """Return the step's dependencies. Map items have none, and those of a call are what its branch waited for."""
        if step.call is not None:
            return [self.steps[path] for path in step.call.after if path in self.steps]
        node = self.node(step)
        if node is None or is_item(step) or undone_path(step.path) is not None:
            return []
        names = (*node.needs, *node.after, *self._catchers.get(plan_path(step.path), ()))
        scope = self.scope(step.path)
        return [self._named[scope, name] for name in dict.fromkeys(names) if (scope, name) in self._named]

    def races(self, scope: str) -> list[StepView]:
        """Return the steps of a scope that join on `any_succeeded`."""
        if scope not in self._races:  # cached, because this is called for every item
            steps = (step for step in self.steps_in(scope) if not is_item(step))
            self._races[scope] = [step for step in steps if (node := self.node(step)) and node.join == "any_succeeded"]
        return self._races[scope]

    def _failed(self, scope: str) -> Iterator[StepView]:
        """Yield the steps whose failure can stop a scope. That of a call only raises an exception in its flow."""
        return (step for step in self.steps_in(scope) if step.status in BAD and step.call is None)

    def first_failed(self, scope: str) -> StepView | None:
        if scope not in self._first_failed:
            self._first_failed[scope] = next(self._failed(scope), None)
        return self._first_failed[scope]

    def failure(self, scope: str, reason: str) -> StepView | None:
        """Return the step of a scope whose failure stopped its siblings with `reason`."""
        key = (scope, reason)
        if key not in self._failures:  # cached, because this is called for every item
            candidates = (step for step in self._failed(scope) if _matches_reason(step, reason))
            self._failures[key] = min(candidates, key=lambda step: step.ended_at or 0, default=None)
        return self._failures[key]


def is_item(step: StepView) -> bool:
    """Return whether the step is a map item or a loop iteration."""
    return step.path.endswith("]")


def _matches_reason(step: StepView, reason: str) -> bool:
    if is_item(step):
        return parse_reason(reason).counts_failed_items
    return bool(step.reason) and step.reason[:REASON_PREFIX_LENGTH] in reason


if TYPE_CHECKING:
    from graft_dsl.graphs.model import Called


def render_run(plan: Plan, format_: str, view: RunView) -> str:
    """Draw `plan` with the statuses and item counts of `view`."""
    from graft_dsl.graphs import render_graph
    from graft_dsl.graphs.model import UNDONE

    steps = {step.path: step for step in walk_steps(view.steps)}
    statuses = {path: step.status for path, step in steps.items()}
    undone = list(walk_steps(tuple(steps[path] for path in undone_steps(view.steps) if path in steps)))
    for undo in steps.values():  # scopes whose steps were all undone
        if (path := undone_path(undo.path)) in steps and undone_steps(undo.children):
            undone += [steps[path]] if all(step.status == "succeeded" for step in walk_steps((undo,))) else []
    statuses.update((step.path, UNDONE) for step in undone if step.status == "succeeded")
    totals = {path: step.map_total for path, step in steps.items() if step.map_total is not None}
    return render_graph(plan, format_, statuses, totals, dict(_drawn_calls(RunTree(view))))


def _drawn_calls(tree: RunTree) -> Iterator[tuple[str, Called]]:
    """Yield the node path and the calls of each async flow. Those of a map's items are merged by name."""
    from graft_dsl.graphs.model import Called, Edge

    templates = {template.key: template.plan for template in tree.view.templates}

    def drawn(member: StepView | Nursery[StepView]) -> Called:
        name = _last_part(member.path)
        if not isinstance(member, Nursery):
            assert member.call is not None
            return Called(name, member.call.line, templates[member.call.template])
        edges = tuple(Edge(_last_part(source), _last_part(target), "need") for source, target in member.edges)
        return Called(name, member.line, None, member.status, "", tuple(map(drawn, member.members)), edges)

    calls: dict[str, dict[str, StepView]] = {}
    notes: dict[str, str] = {}
    for function in filter(tree.is_function, tree.steps.values()):
        scope = tree.scope(function.path)
        by_path = calls.setdefault(plan_path(scope), {})
        notes.setdefault(plan_path(scope), function.reason if function.is_suspended else "")
        for step in tree.steps_in(scope):
            if step.call is not None:
                call = evolve(step.call, after=tuple(map(plan_path, step.call.after)))
                by_path.setdefault(plan_path(step.path), evolve(step, path=plan_path(step.path), call=call))
    for scope, by_path in calls.items():
        yield scope, evolve(drawn(nest(scope, by_path.values())), note=notes[scope])


def _last_part(path: str) -> str:
    return path.rpartition("/")[2]
