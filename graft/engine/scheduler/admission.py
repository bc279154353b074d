"""Admission of runs under a start's `delay`, a flow's `[concurrency]` and a schedule's `overlap`.

If its key is held, a run waits, is rejected, or cancels the holder. A scheduled run acquires its schedule's key first,
and one that was started with `coalesce` that key (`graft.engine.scheduler.coalescing`).
A `queued` run has a root scope and params but no steps, so it has no deadline and needs no cleanup.

A delayed run is `queued` too. It competes for its key only when it is due, and is cancelled if that rejects it.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial

from graft.engine import batches, scopes, steps
from graft.engine.commands import StartRun
from graft.engine.graph import PlanGraph
from graft.engine.operations import pause
from graft.engine.records import FROM_START, NONE, Run, Step, coalesce_key, id_key, run_key, schedule_key
from graft.engine.registries import aliases, quotas, trigger_slots
from graft.engine.replay_rules import CALL_KEY_RULES
from graft.engine.scheduler import coalescing, concurrency, fairness, gates, idle_gates, rate_grants, shared_pools
from graft.engine.scheduler.concurrency import PROCEED, WAIT
from graft.engine.scheduler.concurrency_keys import Owner, flow_key, run_owner
from graft.engine.scheduler.key_limits import limit_of, policy_of
from graft.engine.state import Section, State
from graft.plan import Concurrency
from graft.plan.deployment import decode_schedule
from graft.statuses import DELAY_FORMAT, DELAYED, FINAL, KEY_WAIT

EXISTS = "exists"  # rejection for an id in use, possibly by a duplicate of the same request
WAITING_FOR_KEY = KEY_WAIT + ": the key `{}` is taken"
KEY_HELD = "try again when that has ended"  # ends the rejection of a retry that needs a key


def add(s: State, id: str, graph: PlanGraph, base: str) -> Run:
    """Create a run without starting it. `id` must be unused."""
    run = Run(
        no=s.meta.next_run, id=id, name=graph.plan.stored_name, plan=graph.hash, base=base, started_wall=s.meta.clock
    )
    s.meta.next_run += 1
    s.add(run)
    if s.release_name(run):
        run.moved = fairness.next_number(s)
    s.claim_id(id_key(id), run.no)
    s.write("live", run_key(run.no), b"")
    fairness.join(s, run)
    shared_pools.declare(s, run, shared_pools.declared(graph))
    return run


def start(s: State, run: Run, command: StartRun, overlap: Concurrency | None) -> None:
    """Start or queue a run that passed `check_admission`. `overlap` is its schedule's policy, if any."""
    policy = s.plans[run.plan].plan.root.concurrency
    if policy is not None:
        key, run.computed_rate = policy.split_key(command.key)
        run.concurrency_key = flow_key(run.name, key)
        policy = policy.with_rate(run.computed_rate)
    run.priority = command.priority
    run.tenant = command.tenant or _tenant_of(s, command.schedule)
    run.queue = command.queue
    run.context = command.context
    run.max_parallel = command.max_parallel
    run.keep_going = command.keep_going
    if command.coalesce:
        run.coalesce_key = coalesce_key(run.name, command.coalesce)
        run.lacks_coalesce_key = True
        s.index_run(run)
    if _due_wall(s, command):
        scopes.create_root(s, run, command.params)
        _delay(s, run, command)
        return
    if not _acquire_coalesce_key(s, run):
        scopes.create_root(s, run, command.params)
        return
    if overlap is not None:
        run.schedule_lock = "has" if _schedule_is_free(s, command, overlap) else "waits"
        if run.schedule_lock == "waits":
            scopes.create_root(s, run, command.params)
            _enqueue(s, run, overlap)
            return
        s.keys.hold(schedule_key(run.schedule, run.backfill), run_owner(run.no))
    if policy is not None:
        gates.follow_rate(s, run)
        # A run that takes results cannot wait, so it starts even without a worker.
        may_begin = command.reused or command.excluded or gates.may_begin(s, run)
        if not may_begin or concurrency.check_key(s, run.concurrency_key, policy) != PROCEED:
            scopes.create_root(s, run, command.params)
            _enqueue(s, run, policy)
            return
        _hold_flow_key(s, run)
        gates.begin(s, run)
    s.record_event(run.no, 0, NONE, "running", "", 1)
    scope = scopes.create_root(s, run, command.params)
    scopes.start_root(s, scope, dict(command.reused), frozenset(command.excluded), command.reused_updates)


def _tenant_of(s: State, name: str) -> str:
    """Return the tenant of a schedule's runs, including those that are triggered or backfilled."""
    schedule = s.schedules.get(name)
    return decode_schedule(schedule.rule).tenant if schedule is not None and schedule.is_dynamic else ""


def _due_wall(s: State, command: StartRun) -> int:
    """Return the wall time until which a start is delayed, or 0 if it is due already."""
    due = command.due_wall - s.meta.clock_offset if command.due_wall else s.meta.wall + command.delay_ms
    return due if due > s.meta.wall else 0


def _delay(s: State, run: Run, command: StartRun) -> None:
    run.due_wall = _due_wall(s, command)
    due = datetime.fromtimestamp((run.due_wall + s.meta.clock_offset) // 1000, UTC)
    run.status = "queued"
    run.reason = f"{DELAYED}{due.strftime(DELAY_FORMAT)}"
    s.record_event(run.no, 0, NONE, run.status, run.reason, run.generation)
    s.index_queued_run(run)


def end_delay(s: State, run: Run, when: int) -> None:
    """Admit a delayed run as if it were started now, unless its timer for `when` is obsolete."""
    if run.due_wall != when:
        return
    s.edit(run)
    run.due_wall = 0
    run.started_wall = s.meta.clock
    run.served = fairness.next_number(s)
    if _acquire_coalesce_key(s, run) and _acquire_flow_key(s, run):
        _start_queued(s, run)


def _acquire_coalesce_key(s: State, run: Run) -> bool:
    """Try to acquire a run's `coalesce` key, if it has one. On failure, queue the run, which must be journaled."""
    if not run.lacks_coalesce_key:
        return True
    if concurrency.check_key(s, run.coalesce_key, coalescing.POLICY) != PROCEED:
        _enqueue(s, run, coalescing.POLICY)
        return False
    s.keys.hold(run.coalesce_key, run_owner(run.no))
    run.lacks_coalesce_key = False
    return True


def _enqueue(s: State, run: Run, policy: Concurrency) -> None:
    """Queue a run for its key and cancel those it supersedes. The caller must have journaled the run."""
    key = run.waits_for
    reason = concurrency.replaced_by(s, run.no)
    for other in concurrency.superseded(s, key, policy):
        if isinstance(other, Step):
            s.agenda.append((steps.CANCEL, (other, reason)))
        else:
            stop(s, other, reason)
    run.status, run.reason, run.position = "queued", WAITING_FOR_KEY.format(key), fairness.next_number(s)
    s.record_event(run.no, 0, NONE, run.status, run.reason, run.generation)
    s.keys.wait(key, run_owner(run.no), run.position)


def _schedule_is_free(s: State, command: StartRun, overlap: Concurrency) -> bool:
    return concurrency.check_key(s, schedule_key(command.schedule, command.backfill), overlap) == PROCEED


def check_admission(s: State, name: str, command: StartRun, overlap: Concurrency | None) -> str | None:
    """Return a rejection reason if a run of flow `name` can neither start nor wait."""
    if rejection := quotas.check_start(s, name):
        return rejection
    if command.coalesce and (command.reused or command.excluded):
        return "a run that skips nodes or is given their results cannot have a `coalesce` key"
    if _due_wall(s, command):
        if overlap is not None or command.reused or command.excluded:
            return "a backfill, or a run that skips nodes or is given their results, cannot have a delay"
        return None  # Its key is checked when it is due.
    if command.coalesce and concurrency.check_key(s, coalesce_key(name, command.coalesce), coalescing.POLICY) == WAIT:
        return None  # Its flow's key is checked once it holds this one.
    policy = s.plans[command.plan].plan.root.concurrency
    if policy is None or (overlap is not None and not _schedule_is_free(s, command, overlap)):
        return None  # checked once it holds the schedule's key
    key, rate = policy.split_key(command.key)
    policy = policy.with_rate(rate)
    verdict = concurrency.check_key(s, flow_key(name, key), policy, command.schedule)
    if verdict == WAIT and (command.reused or command.excluded):
        holders = concurrency.describe_obstacle(s, flow_key(name, key), policy)
        return f"{holders}; a run that takes results of an earlier one cannot wait"
    return None if verdict in (PROCEED, WAIT) else verdict


def stop(s: State, run: Run, reason: str) -> None:
    """Cancel a run. A queued run finishes immediately."""
    if run.paused:
        pause.unpause(s, run)
    root = s.scopes[run.no, 0]
    if run.status == "queued":
        scopes.cancel_unstarted(s, root, reason)
    else:
        scopes.fail(s, root, "cancelled", reason)


def check_reopen(s: State, run: Run, from_step: tuple[int, int] | None = None) -> str | None:
    """Return a rejection reason if retrying a finished run exceeds a quota, or needs a key or alias that is held.

    `from_step` is the `(scope, ordinal)` of a step to rerun, which reopens the calls that enclose it.
    """
    if rejection := quotas.check_start(s, run.name) or aliases.check_reopen(s, run):
        return rejection
    if overlap := trigger_slots.check_reopen(s, run):
        return f"{overlap}: {KEY_HELD}"
    owners = [(key, run_owner(run.no)) for key in run.keys]
    reopened = [step for step in s.steps_of_run(run.no) if step.status != "succeeded"]
    if from_step is not None and from_step != FROM_START and s.meta.rules >= CALL_KEY_RULES:
        reopened += concurrency.ancestors(s, s.steps[run.no, *from_step])
    for step in reopened:
        if step.child != NONE and not step.earlier and not _precedes_restart(s, step):
            owners += [(key, steps.key_of(step)) for key in step.keys]
    for key, owner in owners:
        if s.keys.held(key) >= limit_of(s, key, owner):
            return f"{concurrency.describe_holders(s, key)}: {KEY_HELD}"
    return None


def _precedes_restart(s: State, step: Step) -> bool:
    """Return whether a step is a call of an earlier history, which has no node any more."""
    scope = s.scope_of(step)
    return scope.history is not None and scope.is_call(step.ordinal) and step.ordinal < scope.history.first


def sections(s: State) -> Iterator[Section]:
    """Yield a section for each run that a call has superseded, and each run or step that can now advance at its key."""
    yield from rate_grants.expiries(s)
    yield from idle_gates.expiries(s)
    admitted = 0
    while True:
        if s.superseded_runs:
            run, reason = s.superseded_runs.pop(0)
            if run.status not in FINAL:
                yield run.no, partial(stop, s, run, reason)
            continue
        at_key = concurrency.next_owner(s)
        owner = at_key or gates.next_owner(s)
        if owner is None:
            return
        if batches.is_full(s, admitted):
            yield 0, partial(concurrency.defer_admissions, s)
            return
        admitted += 1
        yield owner[0], partial(_admit if at_key else _admit_at_gate, s, owner)


def _admit(s: State, owner: Owner) -> None:
    run_no, _, ordinal = owner
    if s.meta.backlog_failovers and s.runs[run_no].paused:
        return  # It has just woken into the review of a forced failover, and so has left the queue.
    if ordinal != NONE:
        concurrency.admit(s, s.steps[owner])
        return
    run = s.runs[run_no]
    assert run.status not in FINAL, f"the finished {run} is queued"
    s.keys.leave(run.waits_for, owner)
    if run.lacks_coalesce_key or run.schedule_lock == "waits":
        s.keys.hold(run.waits_for, owner)
        s.edit(run)
        run.lacks_coalesce_key = False
        run.schedule_lock = run.schedule_lock and "has"
        if not _acquire_flow_key(s, run):
            return
    else:
        _hold_flow_key(s, run)
        if not gates.may_begin(s, run):
            gates.join(s, run)
            s.index_queued_run(run)
            return
    _start_queued(s, run)


def _admit_at_gate(s: State, owner: Owner) -> None:
    record = concurrency.record_of(s, owner)
    if s.runs[owner[0]].is_held or not record.gate_line:
        return  # It has just woken into the review of a forced failover.
    if isinstance(record, Step):
        concurrency.admit_at_gate(s, record)
    else:
        _start_queued(s, record)


def _hold_flow_key(s: State, run: Run) -> None:
    graph = s.plans[run.plan]
    owner = run_owner(run.no)
    s.keys.hold(run.concurrency_key, owner)
    # A DAG may begin with a wait, whereas an async flow begins with an attempt of its function.
    is_async = graph.blocks[0].is_async
    rate_grants.record_grant(s, run.concurrency_key, owner, graph.plan.root.concurrency, awaits_attempt=is_async)


def _start_queued(s: State, run: Run) -> None:
    gates.begin(s, run)
    s.move_run(run, "start")
    run.started_wall = s.meta.clock
    scopes.start_root(s, s.scopes[run.no, 0], {}, frozenset())


def _acquire_flow_key(s: State, run: Run) -> bool:
    """Try to acquire the flow's key after a delay or another key. On failure, queue or cancel the run."""
    policy = policy_of(s, run.concurrency_key, run_owner(run.no))
    if policy is None:
        return True
    verdict = concurrency.check_key(s, run.concurrency_key, policy, run.schedule)
    # A backfill has already reported this time as queued, and a repeat would skip its cancelled run.
    if verdict not in (PROCEED, WAIT) and not (run.backfill and s.meta.is_strict(run.no)):
        stop(s, run, verdict)
        return False
    gates.follow_rate(s, run)
    if verdict == PROCEED and gates.may_begin(s, run):
        _hold_flow_key(s, run)
        return True
    _enqueue(s, run, policy)
    return False
