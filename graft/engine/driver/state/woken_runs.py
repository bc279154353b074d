"""The records of a shelved run as they will be once it has caught up with a forced failover.

An operator reviews a recovery at once, whereas a run on disk is suspected only when it wakes
(`graft.engine.suspicion`). Readers therefore get the outcome in advance: the pause, the choice of keys, the uncertain
steps and the new timeouts. A request that is based on it wakes the run, and finds the same.

These functions edit the freshly decoded records that they are given. The engine loads the stored rows instead.
"""

from __future__ import annotations

from typing import Protocol

from graft.engine import suspects
from graft.engine.graph import BlockGraph, PlanGraph, level_in
from graft.engine.journal import Journal
from graft.engine.records import NONE, KeyChoice, Meta, Run, Scope, Step
from graft.engine.run_counts import WAITING
from graft.plan.calls import is_async
from graft.plan.computed_limits import timeout_of
from graft.statuses import MANUAL, MAY_BE_UNDONE, UNCERTAIN_PREFIX


class Records(Protocol):
    """The stored scopes and plans of runs."""

    def scope(self, run: int, scope: int) -> Scope | None: ...

    def scopes_of(self, run: int) -> list[Scope]: ...

    def plan_of(self, run: Run, number: int | None = None) -> PlanGraph: ...

    def added_plan(self, run: int, scope: int) -> PlanGraph: ...

    def journal(self, run: int, no: int) -> Journal | None: ...


def anticipate_run(records: Records, meta: Meta, run: Run) -> None:
    """Give a run the pause and the choice of keys that it will get when it wakes."""
    missed = suspects.missed_failovers(meta, run)
    if not missed or not suspects.is_suspect_in(meta, run) or (root := records.scope(run.no, 0)) is None:
        return
    if not run.paused and suspects.is_saga(run, root, _block_of(records, run, root)):
        run.paused = MANUAL
        run.paused_at = missed[0].now
        run.pause_note = MAY_BE_UNDONE
        run.pauses = (*run.pauses, (max(run.started_wall, missed[0].clock), 0))
        run.activity = WAITING
    if _has_async_flow(records, run):
        run.key_choice = KeyChoice(meta.failovers, "", ())


def _has_async_flow(records: Records, run: Run) -> bool:
    if any(map(is_async, records.plan_of(run).plan.blocks)):
        return True
    has_other_plans = run.added or run.previous_plans
    return bool(has_other_plans) and any(scope.history is not None for scope in records.scopes_of(run.no))


def anticipate_step(records: Records, meta: Meta, run: Run, step: Step) -> None:
    """Give a step the doubt or the timeout that it will get when its run wakes. `run` must be anticipated already."""
    missed = suspects.missed_failovers(meta, run)
    if not missed or not (step.status == "queued" or step.awaits_answer) or step.earlier:
        return
    scope = records.scope(run.no, step.scope)
    if scope is None:
        return
    graph = _block_of(records, run, scope)
    if graph.is_async and (journal := records.journal(run.no, scope.no)) is not None:
        graph = journal.graph(graph)
    node = graph.nodes[step.ordinal if scope.node == NONE else scope.node]
    if step.awaits_answer:
        step.wake = suspects.restarted_timeout(run, missed[-1], timeout_of(node, step.limits))
        return
    # A step with a check needs no operator yet, and one that waits for its key is doubted when it has that.
    is_held = node.effect == "once" and node.check is None and (step.holds_key or not step.concurrency_key)
    if is_held and suspects.has_lasting_effect(node, level_in(scope, node)) and suspects.is_suspect_in(meta, run):
        error = suspects.MAY_HAVE_RUN
        step.status = "uncertain"
        step.reason = f"{UNCERTAIN_PREFIX}{error.type}: {error.title}"
        step.error = error
        step.may_have_effect = True
        step.due = 0
        step.deadline = 0


def _block_of(records: Records, run: Run, scope: Scope) -> BlockGraph:
    plan = records.added_plan(run.no, scope.source) if scope.source else records.plan_of(run, scope.plan)
    return plan.blocks[scope.block]
