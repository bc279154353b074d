"""Upgrade of a run to another plan of its flow (`UpgradeRun`).

A finished run is reopened as for a retry (`graft.engine.operations.reopen`). In a live run, scopes are visited from the
outside in, and invalidated steps are reset with their descendants. Other attempts, timers and approvals continue.
A finished scope that only contains changes is reopened as for a retry, so its other steps keep their results.

A step cannot be reset during an attempt, or two would run at once. Such attempts are cancelled, and the run is paused
until the command is repeated. The switch itself is therefore atomic.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Final

import msgspec

from graft.engine import calls, deferred_failures, scopes, shared_state, steps, undo
from graft.engine.commands import UpgradeRun
from graft.engine.graph import BlockGraph, PlanGraph
from graft.engine.limits import step_timeout
from graft.engine.operations import answers, pause_start, reopen
from graft.engine.operations import pause as pausing
from graft.engine.operations.exclusions import excluded_ordinals, is_excluded
from graft.engine.operations.plan_change import ChangedNodes, incompatible_ordinals, switch_plan
from graft.engine.records import NONE, PARAMS, UNDO, BufferedAnswer, Run, Scope, Step
from graft.engine.registries import carried_files
from graft.engine.replay_rules import LIVE_REOPEN_RULES, UPGRADED_WAIT_RULES
from graft.engine.scheduler import admission, shared_pools
from graft.engine.state import State
from graft.ids import StepKey
from graft.statuses import BLOCKED_BY_FAILURE, FINAL, MANUAL, UPGRADED

MAX_PLANS: Final = 100  # previous plans per run
IS_ENDING: Final = "the run is ending: it can be moved when it has ended"
CONCURRENCY_CHANGED: Final = "`concurrency` of the flow has changed, and the run has a key by the old one"
STATE_CHANGED: Final = "`state` of the flow has changed, and steps of the run have given something for the old one"
KIND_CHANGED: Final = "a flow of the run has changed between `def` and `async def`: start a new run"
VALIDATORS_CHANGED: Final = "an async flow has gained a param that Python code validates: start a new run"
ORDINALS_CHANGED: Final = "the plan was made for a run that had another one"
KEEP_OR_WAIT: Final = ": keep that, or wait until the run has ended"  # the service replaces this advice


def upgrade(s: State, run: Run, command: UpgradeRun) -> str | None:
    """Upgrade a run, or return a rejection reason. The plan stays unchanged if attempts must stop first."""
    analysis = _UpgradeAnalysis(s, run, s.plans[command.plan], ChangedNodes(command.rerun, command.inside))
    if rejection := _check(s, run, command, analysis):
        return rejection
    if run.status in FINAL:
        if conflict := admission.check_reopen(s, run, command.from_step):
            return conflict
        answers.drop_early(s, run, analysis.invalidates)
        _install_plan(s, run, command)
        reopen.next_generation(
            s, run, command.note, command.from_step, analysis.change, command.stale, has_new_code=True
        )
        run.no_triggers = command.no_triggers
        return None
    if run.status != "queued":
        _upgrade_live(s, run, command, analysis)
        return None
    answers.drop_early(s, run, analysis.invalidates)
    _install_plan(s, run, command)
    _start_generation(s, run, command.note)
    switch_plan(s, s.scopes[run.no, 0])
    record_pause(s, run)
    return None


def check_upgrade(s: State, run: Run, graph: PlanGraph, command: UpgradeRun) -> str | None:
    """Return the reason why a run cannot take the plan `graph`, if any. This reads no other run."""
    return _check(s, run, command, _UpgradeAnalysis(s, run, graph, ChangedNodes(command.rerun, command.inside)))


def _check(s: State, run: Run, command: UpgradeRun, analysis: _UpgradeAnalysis) -> str | None:
    if rejection := _check_plan(s, run, analysis.graph) or analysis.check_compatibility():
        return rejection
    if rejection := reopen.check_from_step(s, run, command.from_step, *command.stale):
        return rejection
    if run.status in FINAL or run.status == "queued":
        return None
    return _check_live(s, run, analysis)


def _check_plan(s: State, run: Run, graph: PlanGraph) -> str | None:
    old, new = s.plans[run.plan].plan.root, graph.plan.root
    if graph.plan.stored_name != run.name:
        return f"it is a run of the flow {run.name}, and not of {graph.plan.stored_name}"
    if len(run.previous_plans) >= MAX_PLANS:
        return f"it has had {MAX_PLANS} other plans already"
    if old.concurrency != new.concurrency and (run.concurrency_key or run.status == "queued"):
        return CONCURRENCY_CHANGED
    return STATE_CHANGED if old.state != new.state and s.scopes[run.no, 0].state_updates else None


def _check_live(s: State, run: Run, analysis: _UpgradeAnalysis) -> str | None:
    if s.scopes[run.no, 0].status != "running":
        return IS_ENDING
    live_scopes = list(analysis.scopes())
    if rejection := analysis.check_partial_maps(live_scopes):
        return rejection
    leaving = [step for live in live_scopes for step in live.leaving]
    below = {steps.key_of(step): list(analysis.below(step)) for step in leaving}
    for step in leaving:
        if any(scope.status == "undoing" for scope in below[steps.key_of(step)]):
            return f"{s.node_of(step).name} begins anew by the new plan, and is being undone: wait for that"
    if (name := analysis.find_partial_subflow(below)) is not None:
        return f"{name} begins anew by the new plan, and only as a whole can it be undone: wait until it has ended"
    return None


def _upgrade_live(s: State, run: Run, command: UpgradeRun, analysis: _UpgradeAnalysis) -> None:
    """Stop the attempts in the way of a running run's upgrade, or else carry it out."""
    live_scopes = list(analysis.scopes())
    below = {steps.key_of(step): list(analysis.below(step)) for live in live_scopes for step in live.leaving}

    # By this note, the repeated command tells its own pause from a user's, which must outlast the upgrade.
    pause_note = f"to be {command.note}"
    if attempts := [step for step in analysis.with_steps_in(below) if step.member]:
        for step in attempts:
            steps.interrupt(s, step, command.note)
        if not run.paused:
            pause_start.pause(s, run, MANUAL, MANUAL, note=pause_note)
        return

    # Decisions made under the old plan are void, so those that are outstanding now are requested again below.
    undecided = [step for step in s.steps_of_run(run.no) if step.status == "ready"]
    concluding = [scope for scope in s.scopes_of_run(run.no) if scope.status == "concluding"]
    stopped = _switch_run(s, run, command, analysis, live_scopes, below)

    # A paused run requests its decisions when it resumes.
    if run.paused == MANUAL and run.pause_note == pause_note:
        pausing.unpause(s, run)
    elif run.paused:
        record_pause(s, run)
    else:
        s.effects += (steps.decide(s, step) for step in undecided if step.status == "ready" and not step.deleted)
        s.effects += (scopes.decide_outputs(s, live) for live in concluding if live.no not in stopped)


def _switch_run(
    s: State,
    run: Run,
    command: UpgradeRun,
    analysis: _UpgradeAnalysis,
    live_scopes: list[_LiveScope],
    below: dict[StepKey, list[Scope]],
) -> set[int]:
    """Switch a live run to the new plan, and return the scopes `below` the steps that this resets."""
    # Timeouts are renewed from their old values, which can be read only while the old plan is installed.
    limits = [scopes.timeout_of(s, live.scope) for live in live_scopes]
    waits = [(step, step_timeout(s, step)) for step in s.steps_of_run(run.no) if step.awaits_answer]
    answers.drop_early(s, run, analysis.invalidates)

    _install_plan(s, run, command)
    _start_generation(s, run, command.note)
    repeated = []
    for live, limit in zip(live_scopes, limits, strict=True):
        repeated += _switch_scope(s, analysis, live, below, limit)
    carried_files.record_repeated(s, run, repeated)

    stopped = {scope.no for inner in below.values() for scope in inner}
    for scope in s.scopes_of_run(run.no):
        if scope.history is not None and scope.status != "ended" and scope.no not in stopped:
            calls.replay(s, scope)
    answers.carry_over_approvals(s, run)
    for step, limit in waits:
        if step.awaits_answer and s.meta.rules >= UPGRADED_WAIT_RULES:
            answers.renew_timeout(s, step, limit)
    if below:
        shared_state.rebuild(s, run)
    return stopped


def _switch_scope(
    s: State, analysis: _UpgradeAnalysis, live: _LiveScope, below: dict[StepKey, list[Scope]], limit: int | None
) -> list[tuple[int, int]]:
    """Switch a live scope to the new plan, and return the steps that this resets. `limit` is its old timeout."""
    scope, before = live.scope, s.graph_of(live.scope)
    for step in live.leaving:
        stop_step(s, step, below[steps.key_of(step)], UPGRADED)
    switch_plan(s, scope)
    lost = incompatible_ordinals(scope, before, s.graph_of(scope))
    reopened: list[tuple[Step, reopen.RerunSet]] = []
    reruns: list[reopen.RerunSet] = []
    for step in live.leaving:
        inner = below[steps.key_of(step)]
        descendants = [child for scope in inner for child in analysis.steps_in(scope)]
        undone = undo.delete_undo_scopes(s, inner, descendants)
        rerun = reopen.RerunSet(undone, descendants, analysis.change)
        reruns.append(rerun)
        if step.ordinal in live.partial and s.meta.rules >= LIVE_REOPEN_RULES:
            _remember_effects(s, [step, *descendants])
            if reopen.try_reopen_step(s, step, rerun):
                reopened.append((step, rerun))
                continue
        reopen.reset_step(s, step, rerun, is_undone=step.ordinal in lost)
    if scope.kind == "map":
        scopes.fill_map(s, scope)
    elif scope.kind == "body":
        _renew_deadline(s, scope, limit)
        _recount_edges(s, scope)
    # A reopened scope may end at once. Before the recount, its step would then be counted twice.
    for step, rerun in reopened:
        reopen.reopen_inside(s, step, rerun)
    return [place for rerun in reruns for place in rerun.reset]


def _remember_effects(s: State, candidates: list[Step]) -> None:
    """Mark the completed sub-flows that have an undo, so that it runs even if they fail after being reopened."""
    for step in candidates:
        if not step.deleted and step.child != NONE and reopen.has_lasting_effect(s, step):
            s.edit(step)
            step.may_have_effect = True


def stop_step(s: State, step: Step, below: list[Scope], reason: str) -> None:
    """Cancel a step that is being reset, and its descendants. None may have a running attempt."""
    for scope in reversed(below):
        for child in s.live_children(scope):
            steps.end(s, child, "cancelled", reason)
        if scope.status != "ended":
            s.move_scope(scope, "end")
            scope.outcome, scope.open, scope.deadline = "cancelled", 0, 0
    if step.status not in FINAL:
        steps.end(s, step, "cancelled", reason)


def _renew_deadline(s: State, scope: Scope, before: int | None) -> None:
    after = scopes.timeout_of(s, scope)
    if after == before:
        return
    s.edit(scope)
    if after is None:
        scope.deadline = 0
        return
    scope.deadline = s.time_of(scope.run) + after if before is None else max(1, scope.deadline + after - before)
    s.set_timer(scope.deadline, scope.run, scope.no, NONE)


def _recount_edges(s: State, scope: Scope) -> None:
    """Recount a scope's edges after the plan changed, and start the steps that are now ready."""
    graph = s.graph_of(scope)
    children = [step for i in sorted(graph.body) if (step := s.step_in(scope, i)) is not None]
    finished = [step for step in children if step.status in FINAL]
    s.edit(scope)
    scope.outcome = scope.reason = ""
    scopes.recount_failures(s, scope, finished)
    scope.open, scope.remaining = len(s.live_children(scope)), len(graph.body) - len(finished)
    for step in children:
        s.edit(step)
        step.ok = step.bad = step.skipped = step.afters = step.catches = 0
        if step.status == "pending":
            step.blockers = None
    for ordinal in graph.sources:
        step = s.step_in(scope, ordinal) or steps.create(s, scope, ordinal)
        if step.status == "pending":
            steps.become_ready(s, step)
    for step in finished:
        scopes.propagate(s, scope, step, scopes.handler_of(s, scope, step) if step.contained else None)
    scopes.close_if_done(s, scope)


def _install_plan(s: State, run: Run, command: UpgradeRun) -> None:
    s.meta.next_run += 1  # invalidate any `DropPlans` in flight
    s.edit(run)
    run.previous_plans, run.plan, run.base = (*run.previous_plans, run.plan), command.plan, command.base or run.base
    s.index_plans(run, is_used=True)
    shared_pools.declare(s, run, shared_pools.declared(s.plans[run.plan]))
    undo.save_inputs(s, run.no, command.undo_inputs)
    root = s.scopes[run.no, 0]
    s.edit(root)
    root.params = s.write_value(run.no, 0, NONE, PARAMS, command.params)


def _start_generation(s: State, run: Run, reason: str) -> None:
    """Advance the generation of a live run."""
    run.generation += 1
    run.reason = reason
    s.record_event(run.no, 0, NONE, run.status, reason, run.generation)


def record_pause(s: State, run: Run) -> None:
    """Repeat the pause event, so that the history ends with the run's current status."""
    if run.paused:
        s.record_event(run.no, 0, NONE, "paused", run.pause_note or run.paused, run.generation)


class _LiveScope(msgspec.Struct, frozen=True):
    """A scope that continues, its block in the new plan, and its steps that must be reset."""

    scope: Scope
    block: int
    leaving: list[Step]
    partial: frozenset[int] = frozenset()
    """The ordinals in `leaving` that only contain changes, and so can be reopened instead."""


class _UpgradeAnalysis:
    """The analysis of one run against its new plan."""

    def __init__(self, s: State, run: Run, graph: PlanGraph, change: ChangedNodes) -> None:
        self._s, self._run, self.graph, self.change = s, run, graph, change
        self._steps: dict[int, list[Step]] = {}  # by scope
        for step in s.steps_of_run(run.no):
            self._steps.setdefault(step.scope, []).append(step)

    # Compatibility

    def check_compatibility(self) -> str | None:
        """Return a rejection reason if the new plan renumbers nodes or would lose track of an effect."""
        s = self._s
        # Many scopes can share a block, as in a map of sub-flows. Its names are compared once, but all steps count.
        checked: set[tuple[int, int, int]] = set()
        undone = undo.undone_in(s, s.steps_of_run(self._run.no))
        # Each scope with its block in the new plan. The list grows during the loop.
        pending = [(s.scopes[self._run.no, 0], 0)]
        for scope, block in pending:
            old, new = s.graph_of(scope).static, self.graph.blocks[block]
            if old.is_async != new.is_async:
                return KIND_CHANGED
            if old.is_async and len(old.nodes) != len(new.nodes):
                return VALIDATORS_CHANGED
            if (scope.plan, scope.block, block) not in checked:
                checked.add((scope.plan, scope.block, block))
                # Steps are stored by ordinal, so a new plan may only append nodes.
                names = [node.name for node in new.nodes[: len(old.nodes)]]
                if names != [node.name for node in old.nodes]:
                    return ORDINALS_CHANGED
            lost = incompatible_ordinals(scope, old, new)
            for step in self._steps.get(scope.no, ()):
                if step.ordinal in lost and (name := self._lasting_effect(step, undone)) is not None:
                    return (
                        f"{name} was done and may have to be undone, or may run only once: the new flow has to keep it"
                    )
                if step.ordinal not in lost and (child := self._inner(step)) is not None:
                    pending.append((child, self._opened(scope, block, step, child)))
        return None

    def _lasting_effect(self, step: Step, undone: dict[int, set[int]]) -> str | None:
        """Return the name of this step or of a descendant that has a lasting effect, if any."""
        if step.ordinal == UNDO or step.ordinal in undone.get(step.scope, ()):
            return None
        if reopen.has_lasting_effect(self._s, step):
            return self._s.node_of(step).name
        child = self._s.scopes.get((step.run, step.child))
        names = (
            (self._lasting_effect(inner, undone) for inner in self._steps.get(child.no, ()))
            if child is not None
            else ()
        )
        return next((name for name in names if name is not None), None)

    def _inner(self, step: Step) -> Scope | None:
        """Return a step's child scope, unless it is an undo, check or added scope."""
        child = None if step.ordinal == UNDO else self._s.scopes.get((step.run, step.child))
        is_own = child is not None and not child.source and self._s.graph_of(child).role == "body"
        return child if is_own else None

    def _opened(self, scope: Scope, block: int, step: Step, child: Scope) -> int:
        """Return the new block of `child`, given the new `block` of its parent scope."""
        number = step.ordinal if scope.node == NONE else scope.node
        opened = block if child.node != NONE else self.graph.blocks[block].nodes[number].action.opens()
        assert opened is not None, f"{child} has no block in the new plan"
        return opened

    # Early answers

    def invalidates(self, answer: BufferedAnswer) -> bool:
        """Return whether an early answer was given for something that the new plan changes."""
        if (to := answers.addressee(answer)) is None:
            old = self._s.plans[self._run.plan]
            return not _signal_types(self.graph, answer.to) <= _signal_types(old, answer.to)
        scope = self._s.scopes.get((self._run.no, to[0]))
        if scope is None or self._run.status in FINAL or scope.no not in self._affected:
            return True
        return (to[1] if scope.node == NONE else scope.node) in self._affected[scope.no]

    @cached_property
    def _affected(self) -> dict[int, set[int]]:
        """For each scope that continues: the nodes that change or run again, and their dependents."""
        affected = {}
        for live in self.scopes():
            old, new = self._s.graph_of(live.scope).static, self.graph.blocks[live.block]
            changed = self.change.changed_in_block(live.block) | {step.ordinal for step in live.leaving}
            changed |= incompatible_ordinals(live.scope, old, new)
            for i, (before, after) in enumerate(zip(old.nodes, new.nodes, strict=False)):
                is_rewired = (before.needs, before.after) != (after.needs, after.after)
                wait_changed = before.kind == "wait" and before.action != after.action  # even with `--keep`
                if is_rewired or wait_changed or self.change.node_contains_changes(live.block, i):
                    changed.add(i)
            affected[live.scope.no] = changed | new.descendants(changed)
        return affected

    # Live runs

    def scopes(self) -> Iterator[_LiveScope]:
        """Yield the scopes that continue, outermost first."""
        pending = [(self._s.scopes[self._run.no, 0], 0)]
        for scope, block in pending:
            is_dag = scope.node == NONE and scope.history is None
            live = self._analyse_body(scope, block) if is_dag else _LiveScope(scope, block, [])
            yield live
            for step in self._steps.get(scope.no, ()):
                if step not in live.leaving and (child := self._inner(step)) is not None and _continues(child):
                    pending.append((child, self._opened(scope, block, step, child)))

    def _analyse_body(self, scope: Scope, block: int) -> _LiveScope:
        old, new = self._s.graph_of(scope), self.graph.blocks[block]
        children = [step for step in self._steps.get(scope.no, ()) if not step.earlier and step.ordinal != UNDO]
        lost = incompatible_ordinals(scope, old, new)
        rerun = self.change.changed_in_block(block) | {i for i in lost if new.nodes[i].name in new.ordinals}
        blocked = _newly_blocked(old, new, children)
        changed_inside = {step.ordinal for step in children if self._changed_after_finishing(block, step)}
        partial = changed_inside - rerun - lost - blocked
        rerun |= changed_inside
        rerun |= {step.ordinal for step in children if step.status not in FINAL and not step.member} & blocked
        excluded = excluded_ordinals(self._s, new, children, rerun)
        rerun |= {step.ordinal for step in children if is_excluded(self._s, new, step)}
        rerun -= excluded
        downstream = new.descendants(rerun) - excluded
        rerun |= downstream
        # The new plan decides again which steps are downstream of a failure.
        rerun |= {step.ordinal for step in children if step.reason == BLOCKED_BY_FAILURE}
        lost -= excluded
        leaving = [
            step for step in children if step.ordinal in lost or (step.ordinal in rerun and step.status != "pending")
        ]
        return _LiveScope(scope, block, leaving, frozenset(partial - downstream))

    def _changed_after_finishing(self, block: int, step: Step) -> bool:
        """Return whether a step's scope contains changes but has finished or is finishing."""
        if not self.change.node_contains_changes(block, step.ordinal) or step.status == "skipped":
            return False
        child = self._inner(step)
        return step.status in FINAL if child is None else not _continues(child)

    def check_partial_maps(self, live_scopes: Sequence[_LiveScope]) -> str | None:
        """Return a rejection reason if the change affects finished items of a live map or loop."""
        for live in live_scopes:
            scope = live.scope
            is_changed = scope.node != NONE and self.change.node_contains_changes(live.block, scope.node)
            if is_changed and any(step.status in FINAL for step in self.steps_in(scope)):
                name = self._s.graph_of(scope).nodes[scope.node].name
                unit = "items" if scope.kind == "map" else "rounds"
                reason = f"{name} is in the middle of its {unit}, and something has changed in those that have ended"
                return reason + KEEP_OR_WAIT
        return None

    def find_partial_subflow(self, below: dict[StepKey, list[Scope]]) -> str | None:
        """Return the name of a partly executed sub-flow that would be reset without compensation, if any.

        Its own undo applies only once it has completed, and the undos of its steps would never run.
        """
        for step in self.with_steps_in(below):
            node = self._s.node_of(step)
            is_whole = node.undo is not None and not node.action.is_task and not undo.has_effect(step)
            if is_whole and any(
                self._may_need_undo(inner) for scope in self.below(step) for inner in self.steps_in(scope)
            ):
                return node.name
        return None

    def _may_need_undo(self, step: Step) -> bool:
        return self._s.node_of(step).undo is not None and (step.attempt > 0 or undo.has_effect(step))

    def steps_in(self, scope: Scope) -> Sequence[Step]:
        return self._steps.get(scope.no, ())

    def below(self, step: Step) -> Iterator[Scope]:
        """Yield all scopes below a step, outermost first."""
        pending = [step.child]
        for no in pending:
            scope = self._s.scopes.get((step.run, no))
            if scope is not None:
                yield scope
                pending += (inner.child for inner in self.steps_in(scope))

    def with_steps_in(self, below: dict[StepKey, list[Scope]]) -> Iterator[Step]:
        for key, inner in below.items():
            yield self._s.steps[key]
            for scope in inner:
                yield from self.steps_in(scope)


def _signal_types(graph: PlanGraph, signal: str) -> set[object]:
    nodes = (node for block in graph.blocks for node in block.nodes)
    return {node.returns for node in nodes if node.returns and getattr(node.action, "signal", "") == signal}


def _newly_blocked(old: BlockGraph, new: BlockGraph, steps: Sequence[Step]) -> set[int]:
    """Return the ordinals that gained a dependency on a node that is unfinished, or that a failure holds back."""
    failed = {step.ordinal for step in steps if deferred_failures.is_uncaught(step)}
    finished = {step.ordinal for step in steps if step.status in FINAL and step.reason != BLOCKED_BY_FAILURE}
    finished -= failed | new.descendants(failed)
    return {
        edge[0]
        for ordinal in new.body
        if ordinal not in finished
        for edge in new.successors[ordinal]
        if ordinal >= len(old.successors) or edge not in old.successors[ordinal]
    }


def _continues(scope: Scope) -> bool:
    return scope.status == "running" or (scope.kind == "loop" and scope.status == "concluding")
