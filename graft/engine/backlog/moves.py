"""Shelving a run, which takes it out of memory, and waking it again.

A shelved run keeps its records as they are. Only its entries in the indexes of `State` are replaced, by stored rows
(`graft.engine.backlog.rows`). Both moves are part of the replicated state, so no code has to cope with a run that one
member has in memory and another has not.

The engine wakes the run of each section first. Code that changes *another* run must call `wake` itself.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from graft.engine import steps, suspicion
from graft.engine.backlog import rows
from graft.engine.backlog.waits import Line, Waits, line_of, waits_of
from graft.engine.commands import ShelveRuns
from graft.engine.records import LANE_KINDS, NONE, Lane, Run, ShelvedDeclaration, Shelving, run_key
from graft.engine.replay_rules import QUEUE_FIGURE_RULES, SHELF_RULES
from graft.engine.scheduler import queue_timeout
from graft.engine.scheduler.concurrency_keys import Owner, run_owner
from graft.engine.scheduler.key_limits import limit_of
from graft.engine.scheduler.wait_index import group_of
from graft.engine.state import State, Timer
from graft.plan.apps import release_of
from graft.statuses import FINAL

MAX_CALLERS: Final = 32
"""The most shelved runs that the news of another run wakes in its own entry. Changing it needs new rules."""

MUST_STAY: Final = "these runs are about to continue"


# Shelving


def shelve(s: State, command: ShelveRuns) -> str | None:
    """Shelve those of the named runs that still only wait. A rejection asks the leader to try again later."""
    is_postponed = False
    for no in command.runs:
        run = s.runs.get(no)
        waits = None if run is None or run.shelved or s.meta.rules < SHELF_RULES else waits_of(s, run)
        if run is None or waits is None:
            continue
        if _awaits_batch(s, run, waits):
            is_postponed = True
        else:
            _shelve(s, run, waits)
    return MUST_STAY if is_postponed and not s.leaving else None


def _awaits_batch(s: State, run: Run, waits: Waits) -> bool:
    """Return whether a later entry is going to give a run its key, or the news of its peer."""
    if s.meta.is_behind and any(s.keys.held(key) < limit_of(s, key, owner) for key, owner, _ in _awaited(run, waits)):
        return True
    scanned = {scan.group for scan in s.meta.scans}
    return any(
        group_of(step) in scanned or s.shelf.has(step.peer.no, rows.NEWS)
        for step in waits.steps
        if step.peer is not None
    )


def _shelve(s: State, run: Run, waits: Waits) -> None:
    for step in waits.steps:
        steps.leave_queue(s, step)
        if s.is_stranded(step):
            # Its reason would still say that there is no worker after one has attached.
            s.move(step, "queue")
            queue_timeout.follow_host_failure(s, step)
        s.index_peer(step, is_live=False)

    lines = sorted(waits.lines, key=lambda line: (LANE_KINDS.index(line.kind), line))
    lanes = [_join_lane(s, run, line) for line in lines]
    lanes[0].runs += 1
    prefixes = [*_timer_prefixes(s, run, waits), *(rows.by_age(lane.name) for lane in lanes)]
    for line, lane in zip(lines, lanes, strict=True):
        if line.kind == "slot":
            rank = rows.priority_part(waits.lines[line]) + rows.tenant_part(run.tenant)
            prefixes.append(rows.by_rank(lane.name) + rank)
        if line.kind == "slot" and not line.is_function and s.meta.rules >= QUEUE_FIGURE_RULES:
            times = [step.queued_at for step in waits.steps if line_of(s, step) == line]
            prefixes.append(rows.by_wait(lane.name) + rows.WAIT.pack(max(0, min(times)), len(times)))
            lane.extra_steps += len(times) - 1
    prefixes += [rows.callers(step.peer.no) + rows.topic_part(step.peer.topic) for step in waits.steps if step.peer]
    if run.starter:
        prefixes.append(rows.started_by(run.starter))
    if run.coalesce_key:
        prefixes.append(rows.coalescing(run.coalesce_key))
    if run.old_histories:
        prefixes.append(rows.OLD_HISTORIES)
    key_prefixes, counters = _move_keys(s, run, waits)
    if run.origin:
        counters.append(rows.descendant_count(run.origin))
    if run.caller:
        counters += [rows.hook_count(run.caller), rows.ALL_HOOKS]

    s.edit(run)
    names = tuple(lane.name for lane in lanes)
    run.shelved = Shelving(lines[0].kind, names, tuple(prefixes + key_prefixes), tuple(counters))
    run.seen_failovers = len(s.meta.backlog_failovers)
    s.write("live", run_key(run.no), None)
    s.write("keys", rows.SHELVED + run_key(run.no), rows.number_part(waits.weight))
    _update_indexes(s, run, run.shelved, change=1)
    s.pool_declarations.remove(run)
    s.index_run(run)
    s.leaving.append(run)


def _join_lane(s: State, run: Run, line: Line) -> Lane:
    own = release_of(run.name, run.base)
    assert own is not None, f"{run} is not a run of an app"
    claims = "".join(f" {pool}={count}" for pool, count in line.uses)
    name = f"{run.name} {own.app}@{own.release} {'function' if line.is_function else line.kind}{claims}"
    if line.queue:
        name += f" #{line.queue}"
    is_cancelling = run.status == "cancelling"
    if is_cancelling:
        name += " cancelling"
    # Readers find the runs that have missed a forced failover by their lanes, so later runs get others.
    if seen_failovers := len(s.meta.backlog_failovers):
        name += f" after failover {seen_failovers}"
    lane = s.lanes.get(name)
    if lane is None:
        lane = Lane(
            name,
            run.name,
            line.kind,
            own.app,
            own.release,
            line.is_function,
            line.uses,
            is_cancelling=is_cancelling,
            queue=line.queue,
            seen_failovers=seen_failovers,
        )
        s.add(lane)
    s.edit(lane)
    lane.size += 1
    return lane


def _timer_prefixes(s: State, run: Run, waits: Waits) -> list[bytes]:
    if run.paused:
        return []  # Its timers are set again when it resumes.
    wall_times = [run.due_wall] if run.due_wall else []
    clock_times = []
    for step in waits.steps:
        if step.wake and s.node_of(step).kind == "until":
            clock_times.append(step.wake + step.clock_jumps)
        elif step.wake:
            wall_times.append(step.wake)
    timers = {rows.ENGINE_TIMERS: waits.engine_timers(), rows.WALL_TIMERS: wall_times, rows.CLOCK_TIMERS: clock_times}
    return [index + rows.number_part(min(times)) for index, times in timers.items() if times]


def _held(run: Run, waits: Waits) -> Iterator[tuple[str, Owner]]:
    """Yield the concurrency keys that a run and its steps hold."""
    yield from ((key, run_owner(run.no)) for key in run.keys_held)
    for step in waits.steps:
        if step.holds_key:
            yield step.concurrency_key, steps.key_of(step)
        if step.node_key:
            yield step.node_key, steps.key_of(step)


def _awaited(run: Run, waits: Waits) -> Iterator[tuple[str, Owner, int]]:
    """Yield the concurrency keys that a run and its steps wait for, with their positions."""
    if run.paused:
        return
    if run.status == "queued" and not run.due_wall:
        yield run.waits_for, run_owner(run.no), run.position
    for step in waits.steps:
        if step.status == "queued" and step.waits_for:
            yield step.waits_for, steps.key_of(step), step.position


def _move_keys(s: State, run: Run, waits: Waits) -> tuple[list[bytes], list[bytes]]:
    """Take a run out of the index of concurrency keys. Return the row prefixes and the counters that replace it."""
    prefixes = []
    counters = []
    for key, owner in _held(run, waits):
        s.keys.leave(key, owner)
        prefixes.append(rows.key_holders(key) + rows.HOLDER.pack(*owner[1:]))
        counters.append(rows.holder_count(key))
    for key, owner, position in _awaited(run, waits):
        s.keys.leave(key, owner)
        prefixes.append(rows.key_waiters(key) + rows.WAITER.pack(position, limit_of(s, key, owner), *owner[1:]))
        counters.append(rows.waiter_count(key))
    return prefixes, counters


def _update_indexes(s: State, run: Run, shelving: Shelving, *, change: int) -> None:
    """Add a run to the stored indexes and counts, or remove it if `change` is -1."""
    for prefix in shelving.rows:
        s.write("keys", prefix + run_key(run.no), b"" if change > 0 else None)
    for counter in shelving.counters:
        count = s.shelf.number(counter) + change
        assert count >= 0, f"{run} was not counted"
        s.write("keys", counter, rows.number_part(count) if count else None)
    for declaration in run.shared_pools:
        pool = s.pools[declaration.pool]
        counts = Counter({entry.declaration: entry.runs for entry in pool.shelved})
        counts[declaration] += change
        s.edit(pool)
        pool.shelved = tuple(ShelvedDeclaration(*entry) for entry in sorted((+counts).items()))
    s.shelf.forget_heads()


# Waking


def wake(s: State, no: int) -> None:
    """Bring a run back into memory, if it is shelved. Its steps keep their positions in all queues.

    If it has missed a forced failover, it may now be paused, and may have left work on the agenda.
    """
    if no in s.runs or not s.shelf.has(no):
        return
    run = s.attach(no)
    shelving = run.shelved
    assert shelving is not None, f"{run} is indexed as shelved"
    s.edit(run)
    run.shelved = None
    s.write("live", run_key(no), b"")
    s.write("keys", rows.SHELVED + run_key(no), None)
    _update_indexes(s, run, shelving, change=-1)
    s.index_woken(run)
    suspicion.catch_up(s, run)
    _catch_up(s, run)
    # This comes last, because the shelf reads nothing once there is no lane.
    for name in shelving.lanes:
        lane = s.lanes[name]
        s.edit(lane)
        lane.size -= 1
        lane.extra_steps -= _extra_steps(shelving, name)
        lane.runs -= name == shelving.lanes[0]
        if not lane.size:
            s.delete(lane)


def _extra_steps(shelving: Shelving, lane: str) -> int:
    """Return what a run has added to `Lane.extra_steps`."""
    index = rows.by_wait(lane)
    return sum(rows.WAIT.unpack(row[len(index) :])[1] - 1 for row in shelving.rows if row.startswith(index))


def _catch_up(s: State, run: Run) -> None:
    """Apply the clock jumps and the news of other runs that a shelved run has missed."""
    peers = set()
    for step in s.steps_of_run(run.no):
        steps.follow_clock(s, step)
        if step.peer is not None and step.awaits_peer and s.shelf.has(step.peer.no, rows.NEWS):
            peers.add(step.peer.no)
            s.move(step, "join")
            s.effects.append(steps.decide(s, step))
    for peer in sorted(peers):
        if s.shelf.first(rows.callers(peer)) is None:
            _set_news(s, peer, None)


def wake_callers(s: State, peer: int, topics: Iterable[int] | None) -> None:
    """Wake the shelved runs that wait for these topics of a run, or for any. The leader wakes what exceeds a batch."""
    if not any(lane.kind == "run" for lane in s.lanes.values()):
        return
    parts = [b""] if topics is None else sorted(map(rows.topic_part, topics))
    found = (rows.run_of(row) for part in parts for row in s.shelf.index(rows.callers(peer) + part))
    callers = list(islice(found, MAX_CALLERS + 1))
    if len(callers) > MAX_CALLERS:
        _set_news(s, peer, b"")
    for no in callers[:MAX_CALLERS]:
        wake(s, no)


def _set_news(s: State, peer: int, value: bytes | None) -> None:
    s.write("keys", rows.NEWS + run_key(peer), value)
    s.shelf.forget_heads()


def wake_key_owners(s: State, key: str) -> None:
    """Wake all runs that hold or await a concurrency key."""
    for row in [*s.shelf.index(rows.key_holders(key)), *s.shelf.index(rows.key_waiters(key))]:
        wake(s, rows.run_of(row))


def due_timers(s: State, run: Run, *, is_wall: bool) -> list[Timer]:
    """Return the timers of a run that are due in wall time or in engine time, in order."""
    live = [step for step in s.steps_of_run(run.no) if step.status not in FINAL]
    if is_wall:
        timers = [(step.wake, *steps.key_of(step)) for step in live]
        timers.append((run.due_wall, *run_owner(run.no)))
    else:
        timers = [(time, *steps.key_of(step)) for step in live for time in {step.due, step.deadline}]
        timers += [(scope.deadline, run.no, scope.no, NONE) for scope in s.scopes_of_run(run.no)]
    now = s.meta.wall if is_wall else s.meta.now
    return sorted(timer for timer in timers if 0 < timer[0] <= now)
