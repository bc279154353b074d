"""Invariants that hold between commands. Each check scans all live records."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from graft.engine import run_counts, threads, uncertainty
from graft.engine.backlog import rows
from graft.engine.graph import ELSEWHERE, Requirements
from graft.engine.items import ends_batch
from graft.engine.limits import step_timeout
from graft.engine.operations import answers, key_choice, releases
from graft.engine.records import NONE, UNDO, BufferedAnswer, Run, Scope, Step, attempt_marker
from graft.engine.replay_rules import FAIR_RULES, GATE_RULES, OLD_HISTORY_RULES
from graft.engine.scheduler.concurrency import is_held_by_caller
from graft.engine.scheduler.concurrency_keys import Owner, gate_of, owner_of, run_owner
from graft.engine.scheduler.key_limits import limit_of
from graft.engine.scheduler.placement import choose, pick
from graft.engine.scheduler.pool_ledger import DeclarationIndex, wait_ms
from graft.engine.scheduler.pools import has_capacity, is_as_declared
from graft.engine.scheduler.shared_pools import declarations_of, strictest
from graft.engine.scheduler.slot_ledger import TOTAL, SlotLedger
from graft.engine.scheduler.wait_index import group_of
from graft.engine.state import BLOCKED, REFILL_TIMER, State
from graft.ids import StepKey
from graft.namespaces import namespace_of
from graft.plan.apps import release_key, release_of, split_slot_kind
from graft.reasons import parse_reason
from graft.statuses import BETWEEN_ITERATIONS, CHECK_DELAYED, FINAL, MAY_BE_UNDONE


def check(s: State) -> None:
    """Raise AssertionError, naming the record, if any invariant is violated."""
    for invariant in INVARIANTS:
        invariant(s)


def _live(s: State) -> list[Step]:
    return [step for step in s.steps.values() if step.status not in FINAL]


def _shelved(s: State) -> list[Run]:
    return [run for row in s.shelf.index(rows.SHELVED) if (run := s.shelf.record(rows.run_of(row))) is not None]


def shelf_matches_records(s: State) -> None:
    """Check the lanes, rows and counters of shelved runs, and that none of those runs is in memory."""
    assert not any(run.shelved for run in s.runs.values()), "a shelved run is in memory"
    sizes = Counter[str]()
    firsts = Counter[str]()
    counters = Counter[bytes]()
    for run in _shelved(s):
        assert run.shelved is not None, f"{run} is indexed as shelved"
        assert run.no not in s.keys_of_run, f"the shelved {run} has records in memory"
        assert all(s.shelf.has(run.no, prefix) for prefix in run.shelved.rows), f"{run} lacks a row"
        assert not run.alias or s.run_with_alias(run.alias) == run.no, f"{run} has lost its alias"
        sizes.update(run.shelved.lanes)
        firsts[run.shelved.lanes[0]] += 1
        counters.update(run.shelved.counters)
    expected = {name: (size, firsts[name]) for name, size in sizes.items()}
    assert expected == {name: (lane.size, lane.runs) for name, lane in s.lanes.items()}, "sizes of lanes"
    assert all(s.shelf.number(counter) == count for counter, count in counters.items()), "counters of shelved runs"


def scopes_count_their_live_steps(s: State) -> None:
    """Check that `Scope.open` and the children index match the live steps."""
    expected: dict[tuple[int, int], set[int]] = {key: set() for key in s.scopes}
    for step in _live(s):
        assert (step.run, step.scope) in expected, f"{step} is live in a scope that is gone"
        expected[step.run, step.scope].add(step.ordinal)
    for key, scope in s.scopes.items():
        assert expected[key] == set(s.children.get(key, ())), (
            f"children of {scope}: {expected[key]} {s.children.get(key)}"
        )
        assert scope.open == len(expected[key]), f"open of {scope}: {expected[key]}"
        assert scope.status != "ended" or not expected[key], f"{scope} ended with live steps"


def runs_end_with_their_root(s: State) -> None:
    for run in s.runs.values():
        root = s.scopes.get((run.no, 0))
        is_finished = root is None or root.status == "ended"
        assert (run.status in FINAL) == is_finished, f"{run} and {root}"


def nothing_outlives_its_scope(s: State) -> None:
    """Check that every live scope has a live parent step (promise 4)."""
    for scope in s.scopes.values():
        if scope.status != "ended" and scope.parent_scope != NONE:
            parent = s.steps.get((scope.run, scope.parent_scope, scope.parent_ordinal))
            assert parent is not None, f"{scope} has no parent"
            assert parent.status in ("running", "cancelling", "uncertain"), f"{scope} has the invalid parent {parent}"
            assert parent.child == scope.no, f"{scope} is not the child of {parent}"


def attempt_index_matches_records(s: State) -> None:
    """Check that `Step.member` is set exactly during an attempt, and is live unless that is a job or is detached."""
    expected: dict[str, set[tuple[int, int, int]]] = {member: set() for member in s.attempts}
    for step in s.steps.values():
        statuses = ("running", "cancelling", "uncertain") if step.job else ("running", "cancelling")
        has_attempt = step.status in statuses and step.child == NONE
        assert bool(step.member) == has_attempt, f"{step}: member"
        if has_attempt:
            assert step.job or step.grace_until or s.is_attached(step), f"{step} is running on a dead incarnation"
            if step.grace_until:
                assert (step.grace_until, step.run, step.scope, step.ordinal) in s.timers, f"{step} is detached forever"
            expected[step.member].add((step.run, step.scope, step.ordinal))
    assert expected == {member: set(keys) for member, keys in s.attempts.items()}, "index of attempts"


def blocked_index_matches_records(s: State) -> None:
    assert s.blocked == {key for key, step in s.steps.items() if step.status in BLOCKED}, "index of blocked steps"


def deferred_work_continues(s: State) -> None:
    """Check the indexes that batches are taken from, and that a timer will continue the work that is left."""
    groups = {key: group for key, step in s.steps.items() if (group := group_of(step)) is not None}
    assert groups == s.waits.groups, "index of waiting steps"
    for (_, reason), stranded in s.placement.by_reason.items():
        for number, key in stranded.entries():
            assert (s.steps[key].reason, s.steps[key].priority) == (reason, -number), "order of stranded steps"
    assert s.meta.is_behind or not s.meta.scans, f"{s.meta.scans} will not continue"
    assert not s.meta.is_behind or (s.refill_at, *REFILL_TIMER) in s.timers, "the deferred work has no timer"


def jobs_belong_to_attempts(s: State) -> None:
    """Check that a step has a job only during an attempt, and that the job's record names the step."""
    for key, step in s.steps.items():
        if step.job:
            job = s.jobs[step.job]
            assert (job.run, job.scope, job.ordinal, job.member) == (*key, step.member), f"{job} is not that of {step}"
            assert step.status != "running" or not step.ending, f"{step} would cancel its job"


def slot_usage_matches_attempts(s: State) -> None:
    """Check that slot usage matches the running attempts (promise 5). A lowered limit may be exceeded."""
    used: Counter[tuple[str, str]] = Counter()
    for step in s.steps.values():
        if s.is_attached(step):
            kind = s.line_of(step).requirements.kind
            used[step.member, kind] += 1
            used[step.member, TOTAL] += kind[0] not in ELSEWHERE
    for member in s.ledger.members():
        kinds = {kind for owner, kind in used if owner == member} | {TOTAL}
        for kind in kinds:
            assert s.ledger.used(member, kind) == used[member, kind], f"slots {kind} of {member}"
        total = sum(used[member, kind] for kind in kinds if kind[0] not in (TOTAL, *ELSEWHERE))
        assert s.ledger.used(member) == total, f"total of {member}"
    for kind in {kind for _, kind in used} | {TOTAL}:
        cluster_total = sum(count for (_, used_kind), count in used.items() if used_kind == kind)
        assert cluster_used(s.ledger, kind) == cluster_total, f"{kind} slots of the cluster"


def machine_usage_matches_attempts(s: State) -> None:
    """Check resource usage, and that machines are reserved only for eligible steps that cannot start yet."""
    taken: dict[str, Counter[str]] = {member: Counter() for member in s.ledger.members()}
    for step in s.steps.values():
        if s.is_attached(step):
            taken[step.member].update(dict(s.line_of(step).requirements.needs))
    for member, expected in taken.items():
        assert s.ledger.machines.used(member) == expected, f"the ledger of {member} does not match its usage {expected}"
    reserved = {step.reserved_member: key for key, step in s.steps.items() if step.reserved_member}
    assert reserved == s.ledger.machines.reserved, f"the reservations {reserved} do not match the index"
    min_version = 0 if s.meta.config is None else s.meta.config.min_version
    for member, key in reserved.items():
        line = s.line_of(s.steps[key])
        assert key in s.queue, f"{member} is reserved for {s.steps[key]}"
        assert member in choose(line.requirements, s.members.values(), min_version).members, (
            f"{member} cannot run {line}"
        )
        is_free = s.ledger.machines.has_capacity(member, line.requirements.needs) and s.ledger.can_start(
            member, line.requirements.kind
        )
        assert not is_free or not all(has_capacity(s, *claim) for claim in line.uses), f"{member} is free for {line}"


def queue_matches_records(s: State) -> None:
    queued = {
        (step.run, step.scope, step.ordinal)
        for step in s.steps.values()
        if step.status == "queued" and not s.runs[step.run].is_held and not step.waits_for
    }
    assert set(s.queue) == queued, f"queue {sorted(s.queue)} but queued are {sorted(queued)}"


def no_slot_idles(s: State) -> None:
    """Check that no step is queued while it could start."""
    min_version = 0 if s.meta.config is None else s.meta.config.min_version
    for line in s.queue.lines():
        if s.placement.pause_of(line.requirements) is not None:
            continue
        choice = choose(line.requirements, s.members.values(), min_version)
        if s.meta.is_behind and not choice.is_placeable:
            continue
        assert choice.is_placeable, f"{line} waits for a slot that no member has"
        if line.requirements.affinity:
            choice = s.placement.peek(line.requirements, s.members, s.meta.config)
        if all(has_capacity(s, *claim) for claim in line.uses):
            assert pick(line.requirements, choice, s.ledger, "", {}) is None, f"{line} waits and a slot is free"


def pool_usage_matches_attempts(s: State) -> None:
    """Check pool usage (promise 5), and that rate-limited steps have a refill timer."""
    holders: dict[str, dict[StepKey, int]] = {}
    for key, step in s.steps.items():
        for name, count in s.line_of(step).uses if step.member else ():
            holders.setdefault(name, {})[key] = count
    assert holders == s.pool_ledger.holders, f"pools hold {s.pool_ledger.holders}, and attempts {holders}"
    for name, expected in holders.items():
        assert s.pool_ledger.used(name) == sum(expected.values()), f"usage of {name}"
    for name, count in {claim for line in s.queue.lines() for claim in line.uses}:
        pool = s.pools.get(name)
        if pool is not None and s.pool_ledger.is_within_limit(pool, count) and wait_ms(pool, count, s.meta.now):
            assert s.refill_at, f"{name} has no refill time"  # an overdue timer fires immediately
            assert (s.refill_at, *REFILL_TIMER) in s.timers, f"{name} has no timer"


def shared_pools_obey_every_run(s: State) -> None:
    """Check that a shared pool is as strict as each unfinished run has declared, and no stricter than all of them."""
    expected = DeclarationIndex()
    for run in s.live_runs():
        expected.add(run)
        declared = {declaration.pool for declaration in run.shared_pools}
        assert {namespace_of(name) for name in declared} <= {namespace_of(run.name)}, f"{run} has a foreign pool"
    assert expected.runs == s.pool_declarations.runs, "index of shared pools"
    for name in expected.runs:
        assert is_as_declared(s.pools.get(name), strictest(name, declarations_of(s, name))), f"{name} has other limits"


def concurrency_keys_match_records(s: State) -> None:
    """Check that concurrency keys respect their limits and have no waiters below the limit.

    The holders and waiters are derived from the records, as after a restart, and must equal the live indexes. A paused
    run keeps its keys, but waits for none.
    """
    holders: dict[str, set[Owner]] = {}
    waiting: dict[str, set[Owner]] = {}
    for run in s.live_runs():
        for name in run.keys_held:
            holders.setdefault(name, set()).add(run_owner(run.no))
        assert run.status == "queued" or not run.due_wall, f"{run} has started before it was due"
        if run.status == "queued" and not (run.paused or run.due_wall):
            waiting.setdefault(run.waits_for, set()).add(run_owner(run.no))
        assert run.status != "queued" or not s.steps_of_run(run.no), f"{run} is queued but has steps"
    for key, step in s.steps.items():
        if step.node_key and step.status not in FINAL:
            holders.setdefault(step.node_key, set()).add(key)
        if step.is_flow_key and step.status not in FINAL:
            assert step.holds_key or step.status == "queued", f"{step} proceeds without the key of its flow"
            assert not is_held_by_caller(s, step, step.concurrency_key), f"{step} competes with its own caller"
        if step.holds_key:
            holders.setdefault(step.concurrency_key, set()).add(key)
        if step.waits_for and step.status == "queued" and not s.runs[step.run].is_held:
            waiting.setdefault(step.waits_for, set()).add(key)
    assert holders == {name: set(owners) for name, owners in s.keys.holders.items()}, "index of key holders"
    assert waiting == {name: set(s.keys.waiting(name)) for name in s.keys.queue.lines()}, "index of key waiters"
    for name, owners in holders.items():
        bound = [owner for owner in owners if not s.runs[owner[0]].previous_plans]  # an upgrade never revokes a key
        assert len(bound) <= max(limit_of(s, name, owner) for owner in owners), f"too many hold {name}"
    for name in waiting:
        if gate_of(name) or s.keys.shelved_head(name) is not None:
            continue  # The first in line may be on disk.
        _, first = s.keys.queue.head(name)
        # Keys are granted in batches, so one may be free while the engine is behind.
        is_throttled = name in s.key_rates and not s.key_rates[name].grants_left
        assert s.meta.is_behind or is_throttled or s.keys.held(name) >= limit_of(s, name, first), (
            f"{first} waits for {name}, which is free"
        )


def gates_match_records(s: State) -> None:
    """Check that each gate counts its owners, and that no line waits at an open gate without a reason."""
    records: list[Run | Step] = [*s.runs.values(), *s.steps.values()]
    owners = [owner for owner in records if owner.gate_line]
    sizes = Counter(owner.gate_line for owner in owners)
    turns = {step.gate_line: owner_of(step) for step in s.steps.values() if step.has_turn}
    assert len(turns) == sum(step.has_turn for step in s.steps.values()), "two steps have the turn of one line"
    for owner in owners:
        assert owner.status == "queued" or (isinstance(owner, Step) and s.is_stranded(owner)), f"{owner} is at a gate"
        assert gate_of(owner.gate_line) == owner.concurrency_key, f"{owner} is at the gate of another key"
        assert s.gates[owner.concurrency_key].line(owner.gate_line), f"{owner} is in no line"
    for gate in s.gates.values():
        assert gate.lines, f"the idle {gate} is in memory"
        for line in gate.lines:
            is_turn_shelved = line.turn is not None and line.turn[0] not in s.runs
            assert is_turn_shelved or line.turn == turns.get(line.name), f"{line} names the wrong step"
            assert line.turn is None or is_turn_shelved or not s.runs[line.turn[0]].paused, f"{line} is held by a pause"
            on_disk = s.keys.count_waiting(line.name) - s.keys.queue.count(line.name) + is_turn_shelved
            # The paused runs on disk are in no index.
            uncounted = line.size - sizes[line.name] - on_disk
            assert not uncounted or (uncounted > 0 and s.meta.backlog_failovers), f"{line} has the wrong size"
            if line.turn is not None or not s.keys.count_waiting(line.name):
                continue
            if gate.opens_at > s.meta.wall:
                assert s.gate_timers.number(gate.name) == gate.opens_at, f"{gate} is not watched"
                assert (gate.wakes_at, 0, 0, NONE) in s.wakes, f"{gate} has no timer"
            elif not s.meta.is_behind:
                assert line.app, f"{line} waits at an open gate"
                served = {release.release for release in s.releases_of(line.app) if release.has_workers}
                assert not served or served.isdisjoint({line.release, s.apps[line.app].current}), f"{line} has a worker"


def rates_of_keys_expire(s: State) -> None:
    """Check that each record of old grants awaits the start of a holder, or else its timer."""
    assert not (s.key_rates and s.meta.rules >= GATE_RULES), "grants have outlived their rules"
    for name, rate in s.key_rates.items():
        assert rate.grants_left >= 0, f"{rate} has granted too much"
        assert set(rate.unstarted) <= set(s.keys.all_holders(name)), f"{rate} waits for one that has left"
        assert not any(s.steps[key].member for key in rate.unstarted if key in s.steps), f"{rate} has missed a start"
        if not rate.unstarted:
            assert (rate.expires_at, name) in s.rate_timers, f"{rate} never expires"
            assert s.wakes[0][0] <= max(rate.expires_at, s.meta.wall), f"{rate} has no timer"
            assert rate.expires_at - s.meta.wall <= rate.per_ms, f"{rate} lasts longer than its period"


def flows_count_their_runs(s: State) -> None:
    runs = Counter(run.name for run in (*s.live_runs(), *_shelved(s))) if s.meta.rules >= FAIR_RULES else {}
    assert runs == {flow.name: flow.runs for flow in s.flows.values()}, "live runs by flow"


def activities_match_steps(s: State) -> None:
    for run in s.runs.values():
        if run.activity:
            steps = run_counts.count_steps(s.steps_of_run(run.no))
            assert (run.running_steps, run.queued_steps) == steps, f"{run} has miscounted its steps: {steps}"
            assert run.activity == run_counts.activity_of(run, *steps), f"{run} has the wrong activity"
    for name, counts in s.run_counts.items():
        assert min(counts.queued, counts.running, counts.waiting) >= 0, f"{counts} is negative"
        assert counts.unfinished <= (s.flows[name].runs if name in s.flows else 0), f"{counts} has finished runs"


def hook_index_matches_records(s: State) -> None:
    expected: dict[int, set[int]] = {}
    for run in s.live_runs():
        if run.caller:
            expected.setdefault(run.caller, set()).add(run.no)
    assert expected == s.hooks, "index of live hooks"
    assert s.live_hooks == {no for hooks in expected.values() for no in hooks}, "set of live hooks"
    assert s.turn_waiters == {no for no, run in s.runs.items() if run.turn_wait}, "set of runs that wait for a turn"


def maps_respect_parallelism(s: State) -> None:
    for scope in s.scopes.values():
        if scope.kind == "map" and scope.status != "ended":
            assert not scope.slots or scope.open <= scope.slots, f"{scope} has more items at once than slots"
            assert scope.created <= scope.total, f"{scope} created too many items"
            to_do = scope.total - scope.created if scope.todo is None else len(scope.todo)
            if scope.status == "running":
                assert scope.remaining == scope.open + to_do, f"{scope} remaining"
                is_full = scope.open == scope.slots if scope.slots else _waits_for_batch(s, scope)
                assert not to_do or is_full, f"{scope} does not fill its slots"


def _waits_for_batch(s: State, scope: Scope) -> bool:
    """Return whether a map is waiting for the last item of a batch to start."""
    last = s.step_in(scope, scope.created - 1)
    return last is not None and ends_batch(s, last) and last.status not in FINAL and not last.member


def loops_are_sequential(s: State) -> None:
    """Check that only the latest iteration of a running loop is live, and none of a concluding loop."""
    for scope in s.scopes.values():
        if scope.kind == "loop" and scope.status != "ended":
            assert 0 < scope.created <= scope.total, f"{scope} has too many iterations"
            iterations = list(s.children[scope.run, scope.no])
            assert iterations in ([], [scope.created - 1], [UNDO]), f"{scope} has the live iterations {iterations}"
            if scope.status in ("running", "concluding"):
                is_running = scope.status == "running"
                assert scope.remaining == len(iterations) == is_running, f"{scope} remaining"
                assert scope.outcome == ("" if is_running else "succeeded"), f"{scope} has an outcome"


def stranded_steps_are_unplaceable(s: State) -> None:
    expected: dict[Requirements, set[StepKey]] = {}
    for key, step in s.steps.items():
        if s.is_stranded(step):
            expected.setdefault(s.line_of(step).requirements, set()).add(key)
    assert expected == {requirements: set(keys) for requirements, keys in s.placement.stranded.items()}, (
        "index of stranded steps"
    )
    if s.meta.is_behind:
        return
    min_version = 0 if s.meta.config is None else s.meta.config.min_version
    for requirements, keys in expected.items():
        assert s.placement.pause_of(requirements) is None, f"{requirements} is stranded in a paused queue"
        choice = choose(requirements, s.members.values(), min_version)
        assert not choice.is_placeable, f"{requirements} is stranded, and {choice} could run it"
        assert {s.steps[key].reason for key in keys} == {choice.reason}


def every_deadline_has_a_timer(s: State) -> None:
    """Check that every deadline has a timer, including after a failover."""
    for scope in s.scopes.values():
        if scope.deadline and not s.runs[scope.run].is_held:
            assert (scope.deadline, scope.run, scope.no, NONE) in s.timers, f"{scope} has no timer"
    for step in _live(s):
        if step.deadline and not s.runs[step.run].is_held:
            assert (step.deadline, step.run, step.scope, step.ordinal) in s.timers, f"{step} has no timer"


def no_run_is_stuck(s: State) -> None:
    """Check that every live run awaits an attempt, timer, decision, queue or user (promise 9)."""
    for run in s.live_runs():
        can_progress = run.status == "queued" or any(scope.status == "concluding" for scope in s.scopes_of_run(run.no))
        can_progress |= threads.is_holding_end(s, run) and bool(s.scopes[run.no, 0].deadline)
        for step in s.steps_of_run(run.no):
            if step.is_suspended:
                continue  # A function that awaits its calls can continue only if one of those can.
            if step.status in ("ready", "queued", "waiting", "backing_off", "uncertain") or step.member:
                can_progress = True
            # The timers of a paused run are dropped when they are due, and set again when it resumes.
            if (step.status == "backing_off" or step.due) and not run.is_held:
                assert (step.due, step.run, step.scope, step.ordinal) in s.timers, f"{step} has no timer"
            for until in (step.stays_until, step.spares_voters_until):
                if until and not run.is_held:
                    assert (until, step.run, step.scope, step.ordinal) in s.timers, f"{step} waits for ever"
            if step.wake and not run.is_held:
                assert (step.wake, step.run, step.scope, step.ordinal) in s.wakes, f"{step} has no timer"
        # A run that is paused for the review of a failover awaits a user, even with no step left.
        assert can_progress or run.pause_note == MAY_BE_UNDONE, f"{run} is stuck"


def _is_held_back(s: State, run: int, answer: BufferedAnswer) -> bool:
    """Return whether a buffered signal may stay undelivered although a step waits for it."""
    first = s.listeners.peek(run, answer.to)
    if first is None:
        return False
    step = s.steps[first]
    if answers.is_held(s, step):
        return True
    if key_choice.needs_choice(s, step, answer):
        return bool(s.runs[run].paused)
    return key_choice.is_withheld(s, step, answer)


def answers_are_delivered(s: State) -> None:
    """Check that no step waits for a buffered answer, and that signal waiters are indexed in order."""
    waiting: dict[tuple[int, str], list[tuple[int, StepKey]]] = {}
    for key, step in s.steps.items():
        if step.awaits_answer:
            reason = parse_reason(step.reason)
            to = reason.detail if reason.kind == "signal" else f"{step.scope}/{step.ordinal}"
            buffered = next((answer for answer in s.runs[step.run].buffered_answers if answer.to == to), None)
            assert buffered is None or _is_held_back(s, step.run, buffered), f"{step} waits for a buffered answer"
            if reason.kind == "signal":
                waiting.setdefault((step.run, to), []).append((step.position, key))
    for line, expected in waiting.items():
        assert s.listeners.waiting(*line) == sorted(expected), f"index of waiters for {line}"


def peers_are_indexed(s: State) -> None:
    """Check the indexes of aliases, descendants and calls to other runs, and that no step awaits a finished run."""
    live = s.live_runs()
    named = [(run.alias, run.no) for run in live if run.alias]
    assert sorted(s.aliases.items()) == sorted(named), "index of aliases"
    coalescing = sorted((key, no) for key, numbers in s.coalescing.items() for no in numbers)
    assert coalescing == sorted((run.coalesce_key, run.no) for run in live if run.coalesce_key), "index of coalescing"
    assert s.aliases.keys().isdisjoint(s.alias_holds), "an unfinished run has an alias that a finished one holds"
    for run in s.runs.values():
        held = s.alias_holds.get(run.alias)
        is_passing = held is not None and held.run == run.no and held.is_passing
        assert is_passing == bool(run.passing), f"the messages that {run} passes on do not match {held}"
    descendants = {(origin, no) for origin, runs in s.descendants.items() for no in runs}
    assert descendants == {(run.origin, run.no) for run in live if run.origin}, "index of descendants"

    # Each live call is ticked off, so that any entry left over is stale.
    calls = {(no, topic, key) for no, topics in s.peer_calls.items() for topic, keys in topics.items() for key in keys}
    for key, step in s.steps.items():
        if step.peer is not None and step.status not in FINAL:
            assert (step.peer.no, step.peer.topic, key) in calls, f"{step} is not indexed by its peer"
            calls.remove((step.peer.no, step.peer.topic, key))
            peer = s.unfinished_run(step.peer.no)
            # The waiters of a finished run are woken in batches, so a scan may have yet to reach this one.
            is_scanned = any(scan.group == group_of(step) for scan in s.meta.scans)
            assert not step.awaits_peer or is_scanned or peer is not None, f"{step} missed an end"
    assert not calls, "index of calls to other runs"


def undoing_comes_last(s: State) -> None:
    """Check that compensation runs only after a scope's steps finish, in reverse dependency order (promise 6)."""
    for scope in s.scopes.values():
        if scope.status == "undoing":
            assert set(s.children[scope.run, scope.no]) == {UNDO}, f"{scope} is undoing but has live steps"
        if scope.of != NONE and scope.status == "running":
            assert s.scopes[scope.run, scope.of].status in ("undoing", "ended"), f"{scope} undoes a live scope"
    for step in _live(s):
        scope = s.scopes[step.run, step.scope]
        if scope.of != NONE and scope.kind == "body" and step.status != "pending":
            for source in s.graph_of(scope).need_sources[step.ordinal]:
                predecessor = s.steps.get((step.run, step.scope, source))
                assert predecessor is None or predecessor.status in FINAL, f"{step} comes before {predecessor}"


def timers_match_statuses(s: State) -> None:
    """Check that timers, end times and pauses are consistent with each record's status."""
    for step in s.steps.values():
        waits_for_slot = step.status == "queued" or s.is_stranded(step)
        limit = s.node_of(step).queue_timeout_ms if waits_for_slot else None
        if limit is None and s.is_stranded(step):  # see `queue_timeout.follow_host_failure`
            limit = step_timeout(s, step)
        is_due = limit is not None or step.status == "backing_off" or step.reason in (BETWEEN_ITERATIONS, CHECK_DELAYED)
        is_due = is_due or step.is_finishing
        is_due = is_due or step.awaits_thread
        assert not (step.threads and step.member), f"{step} overlaps an abandoned thread"
        assert bool(step.due) <= is_due, f"{step} is due"
        assert not step.wake or step.status == "waiting", f"{step} has a wake time"
        assert not step.deadline or step.status not in FINAL, f"{step} has a deadline"
        assert not step.ended_wall or step.status in FINAL, f"{step} has an end"
    for scope in s.scopes.values():
        assert not scope.deadline or scope.status != "ended", f"{scope} has a deadline"
    for run in s.runs.values():
        assert not run.paused or run.status not in FINAL, f"{run} is paused"
        assert not run.turn_wait or not (run.paused or run.status in FINAL), f"{run} waits for its turn"
        assert run.paused or not run.pause_note, f"{run} has a pause note but is not paused"
        assert not run.ended_wall or run.status in FINAL, f"{run} has an end"
        assert all(until for _, until in run.pauses[:-1]), f"{run} has overlapping pauses"
        assert not run.pauses or bool(run.pauses[-1][1]) == (not run.paused), f"{run} has inconsistent pause intervals"


def runs_use_their_latest_plan(s: State) -> None:
    """Check that root scopes use their run's latest plan, and that no removed node has a live step."""
    for run in s.live_runs():
        root = s.scopes[run.no, 0]
        assert root.plan == len(run.previous_plans), f"{root} uses an old plan of {run}"
    for step in _live(s):
        scope = s.scopes[step.run, step.scope]
        if scope.node == NONE and step.ordinal != UNDO and s.template_of(step) is None:
            assert s.node_of(step).name in s.graph_of(scope).ordinals, f"{step} belongs to a removed node"


def journals_match_histories(s: State) -> None:
    """Check that each journal matches its scope's record, and that no suspended function has events to see."""
    for scope in s.scopes.values():
        if (history := scope.history) is not None:
            journal = s.journal_of(scope)
            assert (len(journal.entries), journal.end) == (history.length, history.end), f"the journal of {scope}"
            is_suspended = any(step.is_suspended for step in s.live_children(scope))
            assert scope.parking is None or (scope.status == "running" and not is_suspended), f"{scope} is not parked"
            assert not is_suspended or history.seen == journal.events, f"the function of {scope} has missed an event"
            if scope.status == "running":
                _check_kept_calls(s, scope)


def _check_kept_calls(s: State, scope: Scope) -> None:
    """Check that a call which a retry has kept is out of the journal, and that its result is at hand."""
    journal = s.journal_of(scope)
    for ordinal in filter(journal.is_kept, journal.calls):
        step = s.steps.get((scope.run, scope.no, ordinal))
        assert step is not None, f"{scope} has lost its kept call {ordinal}"
        assert (step.status, step.earlier) == ("succeeded", False), f"{step} is kept without a result"
        assert ordinal not in journal.order(), f"{step} is kept, and was called again"


def only_old_histories_expire(s: State) -> None:
    """Check that no more histories have expired than restarts have recorded, and none before the rules allow it."""
    for run in s.runs.values():
        assert 0 <= run.expired_histories <= run.old_histories, f"{run} has expired a history that is not old"
        assert not run.logs_expired_at or run.expired_histories, f"the logs of {run} have expired without a history"
        assert not run.old_histories or s.meta.rules >= OLD_HISTORY_RULES, (
            f"{run} has recorded a history that older members lack"
        )


def releases_match_slots(s: State) -> None:
    """Check that a release has workers exactly if a member that can run steps advertises its slots."""
    serving = (member for member in s.members.values() if member.live and not member.standby)
    served = {split_slot_kind(kind) for member in serving for kind, count in member.slots if count}
    for name, release in s.releases.items():
        assert name == release_key(release.app, release.release), f"{release} has the wrong name"
        assert release.app in s.apps, f"{release} belongs to no app"
        assert release.has_workers == ((release.app, release.release) in served), f"{release} does not match the slots"


def apps_have_a_current_release(s: State) -> None:
    """Check that the current release owns an app's deployments, and that a timer will replace it if it is vacant."""
    for app in s.apps.values():
        current = s.releases.get(release_key(app.name, app.current))
        assert current is not None, f"{app} has forgotten its current release"
        assert bool(app.vacant_since) != current.has_workers, f"the vacancy of {app} does not match {current}"
        if s.successor_of(app) is not None:
            assert (app.replaced_at, 0, 0, NONE) in s.wakes, f"{app} has no timer"
    for deployment in s.deployments.values():
        if (owner := release_of(deployment.name, deployment.current.base)) is not None:
            assert owner.release == s.apps[owner.app].current, f"{deployment} is not that of the current release"


def app_runs_follow_their_releases(s: State) -> None:
    """Check that an attempt on a worker is marked as one, and that no run waits although it could move."""
    for step in _live(s):
        run = s.run_of(step)
        if step.member:
            assert bool(step.release) == bool(s.release_name(run)), f"the release of {step} does not match {run}"
        if step.member and step.release and s.node_of(step).effect == "once":
            markers = (
                attempt_marker(step.run, step.scope, step.ordinal, step.worker_token),
                uncertainty.ENDED_ON_WORKER,
            )
            assert step.orphan in markers, f"{step} could be repeated while it is still running"
        if s.meta.is_behind:
            continue
        if s.is_stranded(step):
            assert not releases.may_follow(s, step), f"{step} is stranded, and the current release could run it"
        if releases.awaits_release(s, step) and (own := release_of(run.name, run.base)) is not None:
            for release in s.releases_of(own.app):
                is_untried = release.has_workers and release.release != own.release and release.offered > run.moved
                is_untried = is_untried and release.takes_runs
                if s.scopes[run.no, 0].parking is not None:
                    is_untried = is_untried and release.release == s.apps[own.app].current
                assert not is_untried, f"{step} is parked, and has not been tried on {release}"


INVARIANTS: Final[tuple[Callable[[State], None], ...]] = (
    scopes_count_their_live_steps,
    runs_end_with_their_root,
    shelf_matches_records,
    nothing_outlives_its_scope,
    attempt_index_matches_records,
    blocked_index_matches_records,
    deferred_work_continues,
    jobs_belong_to_attempts,
    slot_usage_matches_attempts,
    machine_usage_matches_attempts,
    queue_matches_records,
    no_slot_idles,
    pool_usage_matches_attempts,
    shared_pools_obey_every_run,
    concurrency_keys_match_records,
    gates_match_records,
    rates_of_keys_expire,
    flows_count_their_runs,
    activities_match_steps,
    hook_index_matches_records,
    maps_respect_parallelism,
    loops_are_sequential,
    stranded_steps_are_unplaceable,
    every_deadline_has_a_timer,
    no_run_is_stuck,
    answers_are_delivered,
    peers_are_indexed,
    undoing_comes_last,
    timers_match_statuses,
    runs_use_their_latest_plan,
    journals_match_histories,
    only_old_histories_expire,
    releases_match_slots,
    apps_have_a_current_release,
    app_runs_follow_their_releases,
)


def cluster_used(ledger: SlotLedger, kind: str = TOTAL) -> int:
    return ledger._all.get(kind, 0)


def cluster_limit(ledger: SlotLedger, kind: str = TOTAL) -> int | None:
    """Return the cluster-wide limit, or None."""
    default = 0 if kind == TOTAL else ledger._default_quota
    return ledger._quotas.get(kind, default) or None
