"""Scopes: durable nurseries.

The model
---------
A run is a tree in which scopes and steps alternate. A scope contains steps, and a step may open one child scope: for a
group, a sub-flow, a map, a loop, the nodes that it added, a check or a compensation. `for_each` and `repeat` wrap a
node's action in further scopes (`Node.layers`): a map, with a loop inside each item.

The rule is that of a Trio nursery: a scope does not end until all its steps have finished, and a step does not finish
until its child scope has ended. Cancellation travels down the tree, and outcomes travel up. Trio keeps a nursery's
progress in the stack of the task that opened it. Here it is `Scope.status`, so any member can continue after a crash.

The life cycle
--------------
A scope passes through phases in this order, and skips those that have nothing to do::

    running -> concluding -> cancelling -> undoing -> finalising -> ended

`concluding` awaits the evaluation of the outputs, or of a loop's `until`, which may return it to `running`.
`cancelling` waits for the steps that `fail` cancelled. `undoing` runs compensation (`graft.engine.undo`), and
`finalising` runs `finally`. Each of these two starts only when no step is live, so an undo does not race with the step
that it reverts, and `finally` does not remove what an undo needs.

`Scope.outcome` is separate from the status, because it is known long before the scope ends. `fail` acts only on the
first two phases. That one test makes the first cause win, and shields compensation and `finally` from the cancellation
of an enclosing scope, which waits for them. So that the wait is bounded, `finally` has a deadline. Compensation has
none, since only a user may abandon an undo.

Counting instead of scanning
----------------------------
A command's cost must depend on what it changes, not on the size of the run. So a node with predecessors has no record
until the first one finishes, a map creates its items as they are needed, and finished steps are evicted from memory
(`graft.engine.write_back`). That rules out the obvious design, in which a join inspects its predecessors and a scope
scans its children: members evict at different times, and would diverge. Instead, a finished step increments counters in
its successors (`notify`) and decrements two in its scope:

* `Scope.open` counts the steps that were created and whose end the scope has not yet handled.
* `Scope.remaining` also counts the nodes or items of this phase that have no record yet. A cancelled scope never
  creates those, so it waits only for `open`.

Code that does read a finished step, as races and compensation do, needs a rule in `write_back` that retains it. An
absent record can mean either "not yet created" or "evicted".

The agenda
----------
Upward and sideways propagation goes through `State.agenda` (`graft.engine.steps` explains why). Only cancellation
recurses, to the depth of the tree. The agenda is empty between sections, so it is never stored.

* It is first in, first out, and that order is part of the log format: it determines scope numbers, queue positions and
  the history, all of which are hashed. For the same reason, children are visited in sorted order.
* An item can be stale when its turn comes, because an earlier one cancelled its step or scope. Handlers that start
  something check the status first.
* While a finished step is on the agenda, it has left `State.children` but still counts in `Scope.open`. Cancellation
  therefore skips it, and its scope cannot close without having seen its outcome.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import evolve

from graft.engine import (
    calls,
    deadlines,
    deferred_failures,
    errors,
    expansion,
    items,
    joins,
    loops,
    notices,
    shared_state,
    steps,
    suspects,
    threads,
    uncertainty,
    undo,
)
from graft.engine.additions import DUPLICATE, claim_keys
from graft.engine.commands import Decision
from graft.engine.effects import Decide, RunEnded
from graft.engine.graph import AFTER, CATCH
from graft.engine.lifecycle import ENDING
from graft.engine.limits import scope_limit, step_timeout
from graft.engine.operations import answers, handover, interaction, peer_waits, releases
from graft.engine.records import (
    ITEMS,
    NONE,
    OUT,
    PARAMS,
    Run,
    Scope,
    Step,
    close_pause,
    id_key,
    run_key,
    unassessed_key,
)
from graft.engine.registries import aliases, carried_files, trigger_slots, triggers
from graft.engine.replay_rules import (
    CONTAINED_ERROR_RULES,
    ERROR_TYPE_RULES,
    EXPIRED_ITEM_RULES,
    FINALLY_DEADLINE_RULES,
    FINALLY_HANDLER_RULES,
    HANDLER_ORDER_RULES,
    LATE_FAILURE_RULES,
    LATE_TIMEOUT_RULES,
    TOLERATED_COUNT_RULES,
)
from graft.engine.retries import find_catch
from graft.engine.scheduler import concurrency, fairness, gates, ranking, rate_grants, shared_pools
from graft.engine.scheduler.concurrency_keys import run_owner
from graft.engine.state import State
from graft.plan import ErrorRecord, Node
from graft.plan.blocking import is_approval
from graft.plan.calls import is_function
from graft.plan.computed_limits import MAX_PARALLEL
from graft.plan.hooks import ANOMALY_EVENT
from graft.plan.joins import READY, RULES
from graft.statuses import (
    BAD,
    BLOCKED_BY_FAILURE,
    CANCELLED_BY_FLOW,
    CAUGHT,
    FINAL,
    FINALLY_FAILED,
    FINALLY_TIMEOUT,
    ITEM_EXPIRED,
    LOST_RACE,
    NO_ANSWER,
    NOT_SELECTED,
    NOTHING_CAUGHT,
    TIMEOUT,
)

MAX_ERRORS: Final = 16  # errors stored in full; the failure count stays exact
HOOKS: Final = {"succeeded": "success", "failed": "failure", "timed_out": "failure"}  # by final status
FINALLY_MS: Final = 10 * 60_000  # the deadline of a scope's `finally`


def run_agenda(s: State) -> None:
    """Process the agenda until it is empty."""
    while s.agenda:
        kind, item = s.agenda.popleft()
        _AGENDA[kind](s, item)


# Opening


def create_root(s: State, run: Run, params: bytes) -> Scope:
    """Create a run's empty root scope."""
    scope = Scope(run=run.no, no=0)
    s.add(scope)
    s.children[run.no, 0] = {}
    scope.params = s.write_value(run.no, 0, NONE, PARAMS, params)
    return scope


def start_root(
    s: State,
    scope: Scope,
    reused: dict[int, bytes],
    excluded: frozenset[int],
    updates: tuple[tuple[int, bytes], ...] = (),
) -> None:
    """Start a run, reusing the given results and skipping the `excluded` nodes. `updates` are those of both kinds."""
    s.edit(scope)
    for ordinal in sorted(reused.keys() | excluded):
        step = steps.create(s, scope, ordinal)
        if ordinal in reused:
            steps.reuse_result(s, step, reused[ordinal])
        else:
            steps.finish(s, step, "skipped", NOT_SELECTED)
    for ordinal, update in updates:
        step = s.steps[scope.run, scope.no, ordinal]
        step.state_update = update
        shared_state.apply_update(s, step)
    _start_body(s, scope, s.graph_of(scope).block.timeout_ms)


def _open(s: State, item: tuple[Step, Decision | None]) -> None:
    """Open the scope of a step whose expressions are decided."""
    step, decision = item
    if step.status != "ready":
        return  # cancelled by something earlier on the agenda
    s.move(step, "open")
    node = s.node_of(step)
    layer = node.layer(s.level_of(step))
    if layer is not None:
        scope = steps.open_scope(s, step, s.scope_of(step).block)
        scope.kind, scope.node = layer, s.node_number(step)
        if layer == "loop":
            loops.start(s, scope)
        else:
            assert decision is not None, f"{step} is a map without items"
            if decision.reason:
                notices.add(s, s.run_of(step), "reassigned_key", decision.reason, step)
            _start_map(s, scope, decision)
        return
    block = node.action.opens()
    assert block is not None, f"{node.name} opens no scope"
    scope = steps.open_scope(s, step, block)
    if decision is not None and decision.data is not None:
        scope.params = s.write_value(scope.run, scope.no, NONE, PARAMS, decision.data)
    _start_body(s, scope, timeout_of(s, scope))


def timeout_of(s: State, scope: Scope) -> int | None:
    """Return the shorter of the block's timeout and the parent node's."""
    parent = s.parent_of(scope)
    own = None if parent is None or scope.added else step_timeout(s, parent)  # a task's timeout is per attempt
    limits = (s.graph_of(scope).block.timeout_ms, own)
    return min((limit for limit in limits if limit is not None), default=None)


def _fill(s: State, scope: Scope) -> None:
    """Start the steps of an undo, check or added scope, or create a map's next items."""
    if scope.status != "running":
        return  # cancelled by something earlier on the agenda
    if scope.kind == "map":
        s.edit(scope)
        fill_map(s, scope)
        close_if_done(s, scope)
    else:
        for ordinal in claim_keys(s, scope) if scope.added else ():
            steps.finish(s, steps.create(s, scope, ordinal), "skipped", DUPLICATE)
        _start_body(s, scope, None)


def _start_body(s: State, scope: Scope, timeout_ms: int | None) -> None:
    graph = s.graph_of(scope)
    if graph.is_async and scope.of == NONE:
        calls.begin(s, scope)
    scope.remaining = len(graph.body)
    if timeout_ms is not None:
        scope.deadline = s.time_of(scope.run) + timeout_ms
        s.set_timer(scope.deadline, scope.run, scope.no, NONE)
    for ordinal in graph.sources:
        if s.step_in(scope, ordinal) is None:
            steps.become_ready(s, steps.create(s, scope, ordinal))
    close_if_done(s, scope)


def set_map_limits(s: State, scope: Scope) -> None:
    """Set a map's parallelism and failure tolerance from its node. Running items are unaffected."""
    for_each = s.graph_of(scope).nodes[scope.node].for_each
    assert for_each is not None, f"{scope} maps a node that has no items"
    slots = scope_limit(s, scope, MAX_PARALLEL, for_each.max_parallel or 0)
    tolerate = for_each.tolerate
    scope.slots = slots and max(slots, scope.open)
    scope.tolerate = scope.total * tolerate // 100 if for_each.tolerate_percent else tolerate


def _start_map(s: State, scope: Scope, decision: Decision) -> None:
    assert decision.data is not None
    assert decision.number >= 0, "negative item count"
    scope.total = scope.remaining = decision.number
    set_map_limits(s, scope)
    scope.items = s.write_value(scope.run, scope.no, NONE, ITEMS, decision.data)
    if decision.reused:
        # Complete the items that have reused results. They do not need a slot.
        reused = dict(decision.reused)
        scope.created, scope.todo = scope.total, tuple(i for i in range(scope.total) if i not in reused)
        for ordinal, value in sorted(reused.items()):
            steps.reuse_result(s, steps.create(s, scope, ordinal), value)
    fill_map(s, scope)
    close_if_done(s, scope)


def fill_map(s: State, scope: Scope) -> None:
    """Create items up to the map's parallelism. An item has no record until it can start."""
    if scope.status != "running":
        return
    free_slots = max(0, scope.slots - scope.open) if scope.slots else scope.total
    if scope.todo is not None:
        batch, scope.todo = scope.todo[:free_slots], scope.todo[free_slots:]
        for ordinal in batch:
            steps.become_ready(s, steps.create(s, scope, ordinal))
        return
    end = min(scope.total, scope.created + free_slots)
    while scope.created < end and not items.is_held_back(s, scope):
        ordinals = range(scope.created, min(end, items.end_of_batch(scope)))
        scope.created = ordinals.stop
        steps.create_items(s, scope, ordinals)


# Finished children


def _child_finished(s: State, step: Step) -> None:
    """Handle the end of a step in its scope.

    `close_if_done` comes last. The counters do not record how a step ended, so a scope whose last step failed would
    otherwise succeed. In a scope that is being cancelled, no successor or `catch` runs.
    """
    scope = s.scope_of(step)
    assert scope.open > 0, f"{step} finished, but {scope} has no open steps"
    s.edit(scope)
    scope.open -= 1
    if step.orphan:
        uncertainty.propagate_orphan(s, step)
    if scope.status == "undoing" or (scope.history is not None and _call_or_function_finished(s, scope, step)):
        close_if_done(s, scope)
        return
    scope.remaining -= 1
    items.count_plain(s, scope, step, 1)
    if step.output_bytes:
        ranking.add_to_parent(s, scope, step)
    if scope.status == "cancelling":
        record_late_failure(s, scope, step)
    elif scope.kind == "map":
        _item_finished(s, scope, step)
    elif scope.kind == "loop":
        loops.iteration_finished(s, scope, step)
    else:
        _node_finished(s, scope, step)
    if step.status in BAD and scope.kind != "loop" and scope.of == NONE and s.meta.rules >= TOLERATED_COUNT_RULES:
        continues = scope.status == "running" or scope.outcome == "succeeded"
        is_deferred = bool(scope.deferred_failure) and deferred_failures.is_uncaught(step)
        set_tolerated(s, step, is_tolerated=continues and not is_deferred)
    close_if_done(s, scope)


def set_tolerated(s: State, step: Step, *, is_tolerated: bool) -> None:
    """Add a failed step to `Run.tolerated`, or remove it. The count lets a list of runs skip their steps."""
    if step.is_tolerated != is_tolerated:
        run = s.run_of(step)
        s.edit(run)
        s.edit(step)
        step.is_tolerated = is_tolerated
        run.tolerated += 1 if is_tolerated else -1


def _call_or_function_finished(s: State, scope: Scope, step: Step) -> bool:
    """Handle the end of a step of an async flow. Return True for a call, which does not count as one of its nodes."""
    if scope.is_call(step.ordinal):
        calls.call_finished(s, scope, step)
        return True
    if is_function(s.node_of(step)):
        interaction.function_finished(s, s.run_of(scope))
        peer_waits.requests_changed(s, s.run_of(scope))
        s.agenda.extend((steps.CANCEL, (call, step.reason or CANCELLED_BY_FLOW)) for call in s.live_children(scope))
        if step.status == "cancelled" and scope.status == "running":
            fail(s, scope, "cancelled", step.reason)
    return False


def _item_finished(s: State, scope: Scope, step: Step) -> None:
    if scope.status != "running":
        return
    if step.status in BAD or step.status == "cancelled":
        scope.failed += 1
        record_error(s, scope, step.error or errors.step_error(s, step, step.status, step.reason))
        if scope.failed > scope.tolerate:
            if deferred_failures.fails_fast(s, scope):
                fail(s, scope, "failed", describe_failed_items(scope))
                return
            deferred_failures.defer(s, scope, describe_failed_items(scope))
    elif step.reason == NO_ANSWER and is_approval(s.node_of(step)) and s.meta.rules >= EXPIRED_ITEM_RULES:
        scope.reason = ITEM_EXPIRED  # The map's step ends with this reason, by which it blocks its dependents.
    fill_map(s, scope)


def _node_finished(s: State, scope: Scope, step: Step) -> None:
    """Handle the end of a step in a body. `catch` and `on_failure` come first: they decide if the scope fails."""
    if scope.status == "finalising":
        caught = _contain(s, scope, step) if s.meta.rules >= FINALLY_HANDLER_RULES else None
        _finally_step_finished(s, scope, step)
        notify(s, scope, step, caught)
        if scope.open and not scope.deadline and s.meta.rules >= FINALLY_DEADLINE_RULES:
            _limit_finally(s, scope)  # successors of a timed-out step get a new deadline
    elif scope.status == "running":
        caught = _contain(s, scope, step)
        if deferred_failures.is_uncaught(step):
            if deferred_failures.fails_fast(s, scope):
                _append_error(scope, step.error or errors.step_error(s, step, step.status, step.reason))
                fail(s, scope, "failed", _describe_failed_step(step))
                return
            _defer_failure(s, scope, step)
        propagate(s, scope, step, caught)


def _describe_failed_step(step: Step) -> str:
    return f"a step failed: {step.reason}"[:200]


def _defer_failure(s: State, scope: Scope, step: Step) -> None:
    """Record an uncaught failure in a body that keeps going."""
    scope.failed += 1
    reason = _describe_failed_step(step) if scope.failed == 1 else f"{scope.failed} steps failed"
    deferred_failures.defer(s, scope, reason)
    record_error(s, scope, step.error or errors.step_error(s, step, step.status, step.reason))
    deferred_failures.block_descendants(s, scope, step)


def recount_failures(s: State, scope: Scope, finished: list[Step]) -> None:
    """Rebuild the deferred failure of a body from the `finished` steps that an upgrade has kept."""
    if not scope.deferred_failure:
        return
    deferred_failures.clear(scope)
    for step in finished:
        if deferred_failures.is_uncaught(step):
            _defer_failure(s, scope, step)
        elif step.contained and step.error is not None:
            handler = handler_of(s, scope, step)
            if handler is not None and fails_scope(s, s.graph_of(scope).nodes[handler]):
                record_error(s, scope, step.error)


def propagate(s: State, scope: Scope, step: Step, caught: int | None) -> None:
    """Propagate a finished step that did not stop its scope. `caught` is the ordinal of its handler."""
    if step.status == "cancelled" and not step.neutral:
        scope.outcome, scope.reason = scope.outcome or "cancelled", step.reason
    if s.node_of(step).ends == "failed" and step.status != "skipped":
        scope.outcome, scope.reason = "failed", "the node that handles its failure ended it"
    notify(s, scope, step, caught)


def _finally_step_finished(s: State, scope: Scope, step: Step) -> None:
    """Fail a successful scope if a `finally` step failed uncontained. Other `finally` steps continue."""
    is_failure = step.status in BAD and not step.contained
    if is_failure:
        step.contained = True
        _append_error(scope, step.error or errors.step_error(s, step, step.status, step.reason))
    ends_it = s.meta.rules >= FINALLY_HANDLER_RULES and s.node_of(step).ends == "failed" and step.status != "skipped"
    if (is_failure or ends_it) and scope.outcome == "succeeded":
        scope.outcome, scope.reason = "failed", FINALLY_FAILED


def _contain(s: State, scope: Scope, step: Step) -> int | None:
    """Apply `catch` and `on_failure` to a failed step, and return the ordinal of its handler, if any."""
    if step.status not in BAD:
        return None
    handler = handler_of(s, scope, step)
    if handler is None:
        step.contained = s.node_of(step).on_failure == "continue"
        return None
    step.contained = True
    node = s.graph_of(scope).nodes[handler]
    if step.error is not None and fails_scope(s, node):
        _append_error(scope, step.error)
    s.record_event(step.run, step.scope, step.ordinal, "caught", f"by {node.name}", step.attempt)
    return handler


def handler_of(s: State, scope: Scope, step: Step) -> int | None:
    """Return the ordinal of the node that catches a step's error, if any."""
    catch = None if step.error is None else find_catch(s.node_of(step).catch, step.error)
    return None if catch is None else s.graph_of(scope).ordinals[catch.to]


def notify(s: State, scope: Scope, step: Step, caught: int | None = None) -> None:
    """Count a finished step in each successor, and evaluate their join rules.

    A successor that has already started or finished, such as the join of a race, is counted too. It stays in memory
    until all its edges have ended, or a late predecessor would create it a second time.
    """
    assert step.status in FINAL, f"{step} has not ended"
    graph = s.graph_of(scope)
    is_strict = s.meta.is_strict(scope.run)
    # A retry notifies again without `caught`, since it keeps the handler too.
    handler = handler_of(s, scope, step) if step.contained else None
    for ordinal, kind in graph.successors[step.ordinal]:
        target = s.step_in(scope, ordinal) or steps.create(s, scope, ordinal)
        s.edit(target)
        joins.count_edge(graph, target, step, kind)
        if target.status != "pending":
            continue
        if is_strict and kind != AFTER:
            joins.pass_blockers(graph, target, step, handler)
        _evaluate(s, scope, target, is_caught=caught == ordinal and kind == CATCH)


def _evaluate(s: State, scope: Scope, target: Step, *, is_caught: bool) -> None:
    """Start or skip a pending step if its counters decide its join rule.

    A handler may have to wait for its `after` edges once it has caught an error, and remembers the catch in its reason.
    """
    graph, i = s.graph_of(scope), target.ordinal
    if scope.blocked and deferred_failures.is_blocked(scope, i):
        steps.finish(s, target, "skipped", BLOCKED_BY_FAILURE)
        return
    if graph.catches[i]:
        if is_caught:
            target.reason = CAUGHT
        if target.reason == CAUGHT:
            if target.afters == graph.afters[i] or s.meta.rules < HANDLER_ORDER_RULES:
                if s.meta.is_strict(scope.run):
                    joins.start_handler(graph, target)
                steps.become_ready(s, target)
        elif target.catches == graph.catches[i]:
            steps.finish(s, target, "skipped", NOTHING_CAUGHT)
        return
    if target.afters < graph.afters[i]:
        return
    verdict = joins.decide(graph, target, is_strict=s.meta.is_strict(scope.run))
    if verdict == READY:
        steps.become_ready(s, target)
        if RULES[graph.nodes[i].join].is_race:
            _cancel_losers(s, scope, target)
    elif verdict is not None:
        steps.finish(s, target, "skipped", verdict)


def _cancel_losers(s: State, scope: Scope, join_step: Step) -> None:
    """Cancel the losers of a race, unless another live node needs them.

    A loser without a record is created in order to be cancelled, or its predecessors would start it later.
    `Step.neutral` keeps its cancellation from becoming the outcome of the scope.
    """
    graph = s.graph_of(scope)
    sources = graph.need_sources[join_step.ordinal]
    done = [step for i in sources if (step := s.step_in(scope, i)) and step.status == "succeeded"]
    winner = min(done, key=lambda step: (step.ended_wall, step.ordinal), default=None)  # a race without needs has none
    for i in sources:
        dependents = [target for target, kind in graph.successors[i] if kind != CATCH and target != join_step.ordinal]
        if any(_is_live(s, scope, ordinal) for ordinal in dependents):
            continue
        loser = s.step_in(scope, i) or steps.create(s, scope, i)
        if loser.status not in FINAL:
            s.edit(loser)
            loser.neutral = True
            cancel_step(s, loser, LOST_RACE)
        elif loser in done and loser is not winner and i in graph.undoable:
            s.edit(loser)
            loser.neutral = True  # it also succeeded, so it is undone when the scope ends


def _is_live(s: State, scope: Scope, ordinal: int) -> bool:
    step = s.step_in(scope, ordinal)
    if step is None or step.status == "pending":
        return not deferred_failures.is_blocked(scope, ordinal)
    return step.status not in FINAL


# Failing and cancelling


def cancel_step(s: State, step: Step, reason: str, ending: str = "cancelled", *, is_manual: bool = False) -> None:
    """Cancel a step, through the scope it opened if it has one.

    Unless a user cancels it, an uncertain step waits for its verdict if an async flow could continue past it.
    """
    if step.status == "uncertain" and not (step.job or is_manual) and s.may_continue(step):
        s.edit(step)
        step.ending = step.ending or ending
        return
    is_open = s.is_open(step)
    steps.cancel(s, step, reason, ending, is_open=is_open)
    if is_open:
        child = s.scopes[step.run, step.child]
        clear_contained(s, child)
        if ending == "timed_out" and child.deferred_failure and child.status == "running":
            s.edit(child)
            record_error(s, child, errors.scope_error(s, child, "timeout", steps.TIMEOUT_TITLE))
        fail(s, child, ending, reason)


def fail(s: State, scope: Scope, outcome: str, reason: str) -> None:
    """End a scope early with `outcome`: cancel its live steps, then run its shielded compensation and `finally`.

    Pending and queued steps finish at once, but their ends are handled from the agenda, when the scope is `cancelling`.
    They therefore count as consequences, and start no successors.
    """
    assert outcome in ENDING, f"a scope cannot end as {outcome}"
    if scope.status == "undoing" and calls.is_restarting(s, scope):
        s.edit(scope)
        scope.outcome, scope.reason = outcome, reason  # the history that has ended is complete, and no other starts
    if scope.parent_scope == NONE and outcome != "failed":
        for step in s.steps_of_run(scope.run):
            steps.stop_finishing(s, step)
    if scope.status not in ("running", "concluding"):
        return
    s.move_scope(scope, "stop")
    scope.outcome, scope.reason = outcome, reason
    if scope.parent_scope == NONE:
        s.move_run(s.run_of(scope), "stop", reason)
    if scope.history is not None:
        calls.release_uncertain(s, scope)
        if calls.request_stop(s, scope):
            _limit_finally(s, scope)
            return
    has_failed_item = scope.kind == "map" and outcome == "failed"
    for step in s.live_children(scope):
        if not (has_failed_item and steps.let_finish(s, step, reason)):
            cancel_step(s, step, reason)
    close_if_done(s, scope)


def time_out(s: State, scope: Scope) -> None:
    """Handle an expired scope deadline. During `finally`, time out the remaining steps."""
    s.edit(scope)
    scope.deadline = 0
    if scope.no == 0 and threads.is_holding_end(s, run := s.run_of(scope)):
        s.edit(run)
        run.threads = ()  # No member has renewed the hold, so their worker is lost.
        _end(s, scope)
    elif scope.status == "finalising" or (scope.status == "cancelling" and scope.history is not None):
        for step in s.live_children(scope):
            cancel_step(s, step, FINALLY_TIMEOUT, "timed_out")
    elif scope.status != "cancelling" or s.meta.rules < LATE_TIMEOUT_RULES:
        clear_contained(s, scope)
        _append_error(scope, errors.scope_error(s, scope, "timeout", "the deadline of the scope was over"))
        fail(s, scope, "timed_out", TIMEOUT)


# Closing


def close_if_done(s: State, scope: Scope) -> None:
    """Advance to the next phase if the current one has no live steps.

    Call this after anything that may leave a scope without steps, including its start: an empty map has no step whose
    end would close it. A call while steps remain is harmless, but a missing one leaves the run hanging.
    """
    if scope.open:
        return
    if scope.status == "running" and not scope.remaining:
        if suspects.awaits_review(s, scope):
            return
        if scope.deferred_failure:
            fail(s, scope, "failed", scope.deferred_failure)
            return
        s.edit(scope)
        scope.outcome = scope.outcome or "succeeded"
        if scope.outcome == "succeeded" and _has_conclusion(s, scope) and not calls.is_restarting(s, scope):
            s.move_scope(scope, "conclude")
            s.effects.append(decide_outputs(s, scope))
        else:
            _undo_or_finalise(s, scope)
    elif scope.status == "cancelling":
        _undo_or_finalise(s, scope)
    elif scope.status == "undoing":
        undo.end(s, scope)
        _finalise(s, scope)
    elif scope.status == "finalising" and not scope.remaining:
        _end(s, scope)


def _has_conclusion(s: State, scope: Scope) -> bool:
    """Return whether a successful scope has outputs or an `until` condition to evaluate."""
    return scope.kind == "loop" or (scope.kind == "body" and s.graph_of(scope).block.outputs is not None)


def decide_outputs(s: State, scope: Scope) -> Decide:
    return Decide((scope.run, scope.no, NONE), s.runs[scope.run].generation)


def conclude(s: State, scope: Scope, decision: Decision) -> None:
    """Apply a flow's evaluated outputs or a loop's `until`."""
    if scope.status != "concluding" or (scope.kind == "loop" and decision.number != scope.created):
        return  # a duplicate from another leader
    if decision.kind == "again" and loops.has_iterations_left(scope):
        loops.continue_loop(s, scope)
        return
    if decision.kind in ("fail", "again"):
        assert decision.error is not None
        s.edit(scope)
        _append_error(scope, decision.error)
        fail(s, scope, "failed", decision.reason)
        return
    if scope.kind != "loop":
        assert decision.data is not None
        parent = s.parent_of(scope)
        if parent is None:
            run = s.run_of(scope)
            s.edit(run)
            run.out = s.write_value(run.no, 0, NONE, OUT, decision.data)
        else:
            s.edit(parent)
            parent.out = s.write_value(parent.run, parent.scope, parent.ordinal, OUT, decision.data)
    _undo_or_finalise(s, scope)


def _undo_or_finalise(s: State, scope: Scope) -> None:
    if not undo.start(s, scope, is_restart=calls.is_restarting(s, scope)):
        _finalise(s, scope)


def _finalise(s: State, scope: Scope) -> None:
    assert not scope.open, f"{scope} reached `finally` with live steps"
    if calls.is_restarting(s, scope):
        calls.restart(s, scope)
        return
    graph = s.graph_of(scope) if scope.kind == "body" else None
    if graph is None or not graph.block.finals:
        _end(s, scope)
        return
    s.move_scope(scope, "finalise")
    scope.remaining = len(graph.finals)
    _limit_finally(s, scope)
    for ordinal in graph.final_sources:
        steps.become_ready(s, steps.create(s, scope, ordinal))


def _limit_finally(s: State, scope: Scope) -> None:
    scope.deadline = s.time_of(scope.run) + FINALLY_MS
    s.set_timer(scope.deadline, scope.run, scope.no, NONE)


def _end(s: State, scope: Scope) -> None:
    """End a scope, and pass its outcome to the run, to the uncertain step that it checked, or to its parent step."""
    assert not scope.open, f"{scope} ends before its steps"
    assert scope.outcome, f"{scope} ends without an outcome"
    if scope.no == 0 and s.run_of(scope).threads:
        threads.hold_end(s, s.run_of(scope))
        return
    s.move_scope(scope, "end")
    scope.deadline = 0
    if deferred_failures.overrides_cancellation(s, scope):
        scope.outcome = "failed"
        scope.reason = scope.deferred_failure
    error = _group_error(scope)
    parent = s.parent_of(scope)
    if parent is None:
        _end_run(s, s.run_of(scope), scope, error)
    elif parent.status == "uncertain":
        uncertainty.check_finished(s, parent, scope)
    else:
        steps.finish(s, parent, scope.outcome, scope.reason, error=error)


def cancel_unstarted(s: State, scope: Scope, reason: str) -> None:
    """Cancel the root scope of a run that never started, skipping its `finally`."""
    s.edit(scope)
    scope.outcome, scope.reason = "cancelled", reason
    _end(s, scope)


def _end_run(s: State, run: Run, scope: Scope, error: ErrorRecord | None) -> None:
    assert scope.no == 0, f"{scope} is not a root scope"
    s.move_run(run, ENDING[scope.outcome], suspects.final_reason(s, run, scope.outcome, scope.reason))
    run.ended_wall = s.meta.clock
    run.due_wall = 0
    run.error = error
    run.paused = run.pause_note = ""
    run.pauses = close_pause(run.pauses, s.meta.clock)
    for key in run.keys:
        s.keys.leave(key, run_owner(run.no))
        rate_grants.record_start(s, key, run_owner(run.no))
    gates.leave(s, run)
    fairness.leave(s, run)
    shared_pools.leave(s, run)
    s.write("live", run_key(run.no), None)
    s.known_ids[id_key(run.id)] = run.no
    s.effects.append(RunEnded(run.no, run.id, run.status))
    aliases.hold_if_failed(s, run)
    handover.run_finished(s, run)
    peer_waits.wake(s, run)
    if s.triggers:
        triggers.run_finished(s, run)
        trigger_slots.update(s, run)
    carried_files.run_finished(s, run)
    deadlines.run_finished(s, run)
    if ANOMALY_EVENT in s.plans[run.plan].hooks:
        s.write("keys", unassessed_key(run.no), run_key(run.no))
    if run.status in HOOKS:
        s.call_hook(HOOKS[run.status], run)


# Error groups
#
# A failed scope raises all its errors as one group, and a `catch` must match every one of them, so that handling one
# error cannot hide another. A caught failure is included only if its handler ends the scope as failed, and tolerated
# item failures only if they exceed the tolerance. Failures with `on_failure = "continue"` are never included.
#
# Before `RULES` 3, the group held only the first errors, included contained ones, and ignored late item failures.


def record_error(s: State, scope: Scope, error: ErrorRecord) -> None:
    """Add an error to the group. Beyond `MAX_ERRORS`, store only new types, which `catch` needs."""
    if len(scope.errors) < MAX_ERRORS:
        scope.errors = (*scope.errors, error)
    elif s.meta.rules >= ERROR_TYPE_RULES and _has_new_type(scope, error):
        scope.errors = (*scope.errors, evolve(error, detail=""))


def _append_error(scope: Scope, error: ErrorRecord) -> None:
    """Add an error unless the group is full. Old logs depend on which callers use this and which `record_error`."""
    if len(scope.errors) < MAX_ERRORS or (scope.deferred_failure and _has_new_type(scope, error)):
        scope.errors = (*scope.errors, error)


def _has_new_type(scope: Scope, error: ErrorRecord) -> bool:
    return not _types(error) <= {type_ for stored in scope.errors for type_ in _types(stored)}


def _types(error: ErrorRecord) -> set[str]:
    return {leaf.type for leaf in error.leaves()}


def record_late_failure(s: State, scope: Scope, step: Step) -> None:
    """Record a step that failed on its own while its scope was being cancelled."""
    deferred = deferred_failures.inside(s, step)
    if step.error is None or (step.status == "timed_out" and not deferred):
        return
    if s.meta.rules >= CONTAINED_ERROR_RULES and scope.kind == "body" and s.node_of(step).on_failure == "continue":
        return
    if s.meta.rules >= LATE_FAILURE_RULES and scope.outcome == "timed_out" and not scope.errors:
        scope.errors = (errors.scope_error(s, scope, "timeout", steps.TIMEOUT_TITLE),)  # the root cause comes first
    record_error(s, scope, step.error)
    scope.deferred_failure = scope.deferred_failure or deferred
    if s.meta.rules >= LATE_FAILURE_RULES and scope.kind == "map":
        scope.failed += 1
        if scope.outcome == "failed":
            scope.reason = describe_failed_items(scope)


def describe_failed_items(scope: Scope) -> str:
    return f"{scope.failed} of {scope.total} items failed"


def fails_scope(s: State, handler: Node) -> bool:
    """Return whether a failure caught by `handler` also fails the scope."""
    return handler.ends == "failed" or s.meta.rules < CONTAINED_ERROR_RULES


def clear_contained(s: State, scope: Scope) -> None:
    """Clear contained errors before a scope is cancelled or times out, since they are not the cause."""
    if scope.deferred_failure:
        return
    if s.meta.rules >= CONTAINED_ERROR_RULES and scope.errors and scope.status in ("running", "concluding"):
        s.edit(scope)
        scope.errors = ()


def _group_error(scope: Scope) -> ErrorRecord | None:
    """Return a scope's error, grouping several. Errors tolerated by a successful scope do not propagate."""
    if scope.outcome == "succeeded" or not scope.errors:
        return None
    if len(scope.errors) == 1 and scope.kind != "map":
        return scope.errors[0]
    return ErrorRecord("group", scope.reason or f"{len(scope.errors)} errors", cause=scope.errors)


_AGENDA: Final[dict[str, Callable[[State, Any], None]]] = {
    steps.ENDED: _child_finished,
    steps.OPEN: _open,
    steps.FILL: _fill,
    steps.CLOSE: close_if_done,
    steps.UNDO: undo.start_step,
    steps.CHECK: uncertainty.start_check,
    steps.ACQUIRE_KEY: concurrency.acquire,
    steps.ACQUIRE_FLOW_KEY: concurrency.acquire_flow_key,
    steps.WAIT: answers.start_wait,
    steps.OFFER: answers.offer,
    steps.EXPIRE: answers.expire,
    steps.EXPAND: expansion.start_added,
    steps.EXPAND_AGAIN: expansion.restart_added,
    steps.ACTIVATED: calls.settle,
    steps.REFUSED: releases.handle_refusal,
    steps.CANCEL: lambda s, item: cancel_step(s, *item),
}
