"""The reads with which another process checks that its code can continue the runs of an app, or replays one run.

They keep no state and need no engine, so any member can serve each of them, and so can a data directory without an
owner. A run may advance between two reads. Within an epoch its journal only grows, and another epoch
makes the checking process replay from the start.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Set
from contextlib import suppress

import msgspec
from attrs import evolve

from graft.api.inspection import NeededFunction, ReplayOutline, TrialInput
from graft.engine.driver.state.values import Lookup, Values
from graft.engine.driver.state.view import StateView
from graft.engine.driver.trials import TrialLookup, current_replay, trial_page, unfinished_flows
from graft.engine.records import NONE, UNDO, Run, Scope
from graft.engine.undo import has_effect
from graft.errors import AbsentValue, RunConflict
from graft.expressions import free_vars
from graft.namespaces import unqualified
from graft.plan import Block, Node, Plan
from graft.plan.actions import PythonAction
from graft.plan.apps import split_app_base
from graft.plan.codec import encode_node
from graft.plan.defaults import changed_fields_in
from graft.plan.hooks import step_name
from graft.plan.migration import nodes_of
from graft.plan.spilled import decode_stored, is_spilled, with_json_forms
from graft.plan.task_runs import ALL_PARAMS_ENTRY, STAR_ARGS, STAR_KWARGS
from graft.plan.undo_blocks import SUFFIX
from graft.statuses import FINAL
from graft.worker.inputs import names_read


class ReplayReader:
    """A reader of what the runs of apps need from their code."""

    def __init__(self, view: StateView, values: Values, find_run: Callable[[str], Run]) -> None:
        self._view = view
        self._values = values
        self._find_run = find_run

    def outline(self, run_id: str) -> ReplayOutline:
        """Return the flows to replay and the functions to look up. Raises RunConflict unless it is an app's run."""
        run = self._find_run(run_id)
        if split_app_base(run.base) is None:
            raise RunConflict(f"run {run.id} does not belong to an app")
        flow = unqualified(run.name)
        if run.status in FINAL:
            return ReplayOutline(flow, is_finished=True)
        scopes = tuple(scope.no for scope in unfinished_flows(self._values, run.no))
        return ReplayOutline(flow, False, scopes, _NeededFunctions(self._view, self._values, run).find())

    def trial_input(self, run_id: str, scope_no: int, start: int, step: str, as_recorded: bool) -> TrialInput:
        """Return the input of a trial whose page begins at the index `start`. Raises RunConflict."""
        run = self._find_run(run_id)
        if step:
            scope_no = self._scope_of_step(run, step)
        scope = self._view.scope(run.no, scope_no) if scope_no < run.next_scope else None
        while step and scope is not None and not self._is_async_flow(scope) and scope.parent_scope != NONE:
            scope = self._values.scope(run.no, scope.parent_scope)
        if scope is None or not self._is_async_flow(scope):
            place = f"around {step}" if step else f"in scope {scope_no}"
            raise RunConflict(f"run {run.id} has no async flow {place}", hint="choose an async sub-flow with `--step`")
        replay = current_replay(self._values, scope, as_recorded=as_recorded)
        identity = "check/unstarted" if scope.history is None else "check"
        page = trial_page(self._values, self._view, replay, start, identity)
        lookup = TrialLookup(self._values, replay, page)
        block = replay.graph.block
        node = block.nodes[-1]
        path = self._values.paths.path(run.no, scope.no, replay.graph.body[-1])
        variables = msgspec.json.encode({name: lookup(name) for name in names_read(node)})
        return TrialInput(NeededFunction(path, encode_node(node), block.directory), variables, tuple(lookup.secrets()))

    def _scope_of_step(self, run: Run, path: str) -> int:
        """Return the scope that a step has opened, or else the one that it is in."""
        key = self._values.paths.resolve(run.no, path)
        if key is None:
            raise RunConflict(f"run {run.id} has no step {path}", hint=f"`graft show {unqualified(run.id)}` lists them")
        step = self._values.step(*key)
        return key[1] if step is None or step.child == NONE else step.child

    def _is_async_flow(self, scope: Scope) -> bool:
        return scope.of == NONE and self._values.graph(scope).is_async


class _NeededFunctions:
    """A search for the functions that an unfinished run may call without asking its flow functions again."""

    def __init__(self, view: StateView, values: Values, run: Run) -> None:
        self._view = view
        self._values = values
        self._run = run
        # The first use of each function, by its action. The items and calls of a run mostly repeat a few.
        self._found: dict[PythonAction, NeededFunction] = {}
        # The fields that the stored inputs of all uses of each function have set.
        self._changed: dict[PythonAction, set[str]] = {}

    def find(self) -> tuple[NeededFunction, ...]:
        # The list grows during the loop, by the scopes inside each.
        pending = [self._values.scope(self._run.no, 0)]
        for scope in pending:
            pending += self._visit(scope)
        plan = self._values.plan(self._run.no).plan
        for hook in plan.hooks:
            self._add_node(plan, plan.root, hook, step_name(hook.name))
        found = self._found.items()
        return tuple(evolve(needed, changed_fields=tuple(sorted(self._changed[action]))) for action, needed in found)

    def _visit(self, scope: Scope) -> Iterator[Scope]:
        """Add the functions of a scope's own nodes, and yield the scopes inside it."""
        if scope.undone:
            return
        steps = {step.ordinal: step for step in self._view.steps_in(scope.run, scope.no) if step.ordinal != UNDO}
        graph = self._values.graph(scope)
        if scope.node == NONE:
            calls = {} if graph.journal is None else graph.journal.calls
            ordinals = [*range(len(graph.static.nodes)), *(ordinal for ordinal in calls if ordinal in steps)]
        else:
            # The enclosing scope has added the node that all items or iterations share.
            ordinals = []

        for ordinal in ordinals:
            node = graph.nodes[ordinal]
            if graph.block.is_task and scope.no == 0:
                node = self._with_params(node)
            step = steps.get(ordinal)
            plan = self._values.plan_of(scope, ordinal).plan
            path = self._values.paths.path(scope.run, scope.no, ordinal)
            # An async flow is replayed instead, and the params of a task are checked as a whole.
            is_dag = not (graph.is_async or graph.block.is_task)
            lookup = Lookup(self._values, scope.run, scope.no, ordinal) if is_dag else None
            if scope.status != "ended" and (step is None or step.status not in FINAL):
                # The scope that an ordinary group or sub-flow has opened knows which of its nodes remain.
                is_open = step is not None and step.child != NONE and step.status != "uncertain" and not node.layers
                self._add_node(plan, graph.block, node, path, lookup, with_inner=not is_open)
            elif node.undo is not None and step is not None and (has_effect(step) or step.child != NONE):
                self._add_node(plan, graph.block, node.undo, path + SUFFIX, lookup)

        for ordinal in steps.keys() if scope.node != NONE else steps.keys() & ordinals:
            if steps[ordinal].child != NONE:
                yield self._values.scope(scope.run, steps[ordinal].child)

    def _with_params(self, node: Node) -> Node:
        """Add the run's params to the arguments of its task: each as JSON text, or as None if it is in a blob."""
        stored = decode_stored(self._view.params(self._run.no, 0) or b"{}")
        stored |= with_json_forms({name: stored[name] for name in (STAR_ARGS, STAR_KWARGS) if name in stored})
        entries = [
            (("const", name), ("const", None if is_spilled(value) else msgspec.json.encode(value).decode()))
            for name, value in stored.items()
        ]
        assert isinstance(node.action, PythonAction)
        return evolve(node, action=evolve(node.action, with_=("dict", ALL_PARAMS_ENTRY, *entries)))

    def _add_node(
        self,
        plan: Plan,
        block: Block,
        node: Node,
        path: str,
        lookup: Lookup | None = None,
        passed: Set[str] = frozenset(),
        *,
        with_inner: bool = True,
    ) -> None:
        """Add the function of a node that has yet to finish, with those of its check, its undo and its inner nodes.

        `lookup` has the node's variables. `passed` are the changed fields in the inputs of the nodes around it.
        """
        action = node.action
        changed = passed if lookup is None else {*passed, *_changed_inputs(node, lookup)}
        # The closure of an inline step has no name. A replay rebuilds it.
        if isinstance(action, PythonAction) and action.role != "inline":
            if action not in self._found:
                self._found[action] = NeededFunction(path, encode_node(node), block.directory)
            self._changed.setdefault(action, set()).update(changed)
        if node.check is not None:
            self._add_node(plan, block, node.check, f"{path} (check)", lookup)
        if node.undo is not None:
            self._add_node(plan, block, node.undo, path + SUFFIX, lookup)
        if with_inner and (inner := action.opens()) is not None:
            inner_lookup = None if plan.blocks[inner].kind == "flow" else lookup
            for child in nodes_of(plan.blocks[inner]):
                self._add_node(plan, plan.blocks[inner], child, f"{path}/{child.name}", inner_lookup, changed)


def _changed_inputs(node: Node, lookup: Lookup) -> Iterator[str]:
    """Yield the changed fields in those inputs of a node that exist already, and are not in blobs."""
    for name in {*names_read(node), *(() if node.for_each is None else free_vars(node.for_each.items))}:
        with suppress(AbsentValue):
            yield from changed_fields_in(lookup.masked_params() if name == "params" else lookup(name))
