"""The `rate` of a concurrency key: a gate that admits one start per interval, among the work that can start now.

A run or a step reaches the gate after it has acquired the key's `limit`. It waits there in a *line* with the others
that need the same workers, pools and priority, so that whatever holds up one line holds up no other. A line is a queue
of `State.keys`, and can therefore be shelved like that of any key.

While the gate is open, the first step of each line gets the *turn*: it joins the ready queue. A turn reserves nothing.
The gate closes only when an attempt starts (`try_start`), and a step that then finds it closed returns to the front of
its line. A run, or a step without attempts, needs no slot, and passes as soon as its app has a worker.

Two designs were rejected. A grant that its owner holds until it starts lets one paused step stop its whole key
(`graft.engine.scheduler.rate_grants`). A token bucket, as pools have, admits twice the rate in the first second.

The interval is in wall time, because engine time stands still between two commands on a data directory.
"""

from __future__ import annotations

from typing import Final

import msgspec

from graft.engine.records import Gate, GateLine, Passage, Run, Step, digest
from graft.engine.replay_rules import GATE_RULES
from graft.engine.scheduler import idle_gates, queue_timeout
from graft.engine.scheduler.concurrency_keys import Owner, line_name, owner_of
from graft.engine.scheduler.key_limits import policy_of
from graft.engine.state import State
from graft.plan import ErrorRecord
from graft.plan.apps import NO_WORKER, release_key, release_of
from graft.plan.pools import Rate, interval_us, render_rate
from graft.statuses import KEY_WAIT

BATCH_US: Final = 50_000
"""A rate with a shorter interval may start this much of its quota at once, since timers are not that precise."""

TOO_LATE: Final = ErrorRecord(NO_WORKER, "it reached its member too late for the rate of its key")
"""The loss with which a member returns an attempt to the gate (`graft.engine.driver.late_starts`)."""


def rate_of(s: State, owner: Run | Step) -> Rate | None:
    """Return the rate with which a run or a step asks for its `concurrency_key`, if any."""
    if s.meta.rules < GATE_RULES or not owner.concurrency_key:
        return None
    policy = policy_of(s, owner.concurrency_key, owner_of(owner))
    return None if policy is None else policy.rate


def find(s: State, key: str) -> Gate | None:
    """Return the gate of a key, from memory or from disk."""
    return s.gates.get(key) or idle_gates.read(s, key)


def describe(key: str, rate: Rate) -> str:
    return f"the key `{key}` has reached its rate of {render_rate(*rate)}"


def _edit(s: State, owner: Run | Step) -> Gate:
    """Return an owner's gate for changing it. Call `_save` afterwards."""
    key = owner.concurrency_key
    if key in s.gates:
        s.edit(s.gates[key])
    if (gate := find(s, key)) is not None:
        return gate
    rate = rate_of(s, owner)
    assert rate is not None, f"{owner} has no rate"
    return Gate(key, rate)


def _save(s: State, gate: Gate) -> None:
    """Keep a gate in memory exactly while something waits at it."""
    if gate.lines and gate.name not in s.gates:
        s.add(gate)
    elif not gate.lines:
        idle_gates.write(s, gate)
        if gate.name in s.gates:
            s.delete(gate)
    s.watch_gate(gate.name)


def _line_of(gate: Gate, owner: Run | Step) -> GateLine:
    line = gate.line(owner.gate_line)
    assert line is not None, f"{owner} is not counted in {gate}"
    return line


def _set_line(gate: Gate, line: GateLine) -> None:
    others = tuple(other for other in gate.lines if other.name != line.name)
    gate.lines = (*others, line) if line.size else others


# The rate


def _next_start_us(s: State, started_us: int, rate: Rate) -> int:
    """Return the time for which the next start counts. A high rate may make up for starts that are slightly late."""
    interval = interval_us(rate)
    return max(started_us + interval, 1000 * s.meta.wall - max(0, BATCH_US - interval))


def count_ahead(s: State, key: str, rate: Rate | None) -> int | None:
    """Return how many others would wait at the gate ahead of a newcomer, or None if it need not wait."""
    gate = None if rate is None or s.meta.rules < GATE_RULES else find(s, key)
    if rate is None or gate is None:
        return None
    admitted_now = max(0, 1 + (1000 * s.meta.wall - _next_start_us(s, gate.started_us, rate)) // interval_us(rate))
    unstarted = sum(line.size for line in gate.lines if not line.is_retry)
    return unstarted - admitted_now if unstarted >= admitted_now else None


def follow_rate(s: State, owner: Run | Step) -> None:
    """Give a key the rate of a run or a step that asks for it, unless that may be out of date."""
    rate = rate_of(s, owner)
    if rate is None or _is_outdated(s, owner):
        return
    gate = find(s, owner.concurrency_key)
    if gate is None or gate.rate != rate:
        gate = _edit(s, owner)
        gate.rate = rate
        _save(s, gate)


def _is_outdated(s: State, owner: Run | Step) -> bool:
    """Return whether an owner belongs to a retry of its run, or to a superseded release or version."""
    run = s.runs[owner_of(owner)[0]]
    if run.generation > 1 and not run.previous_plans:
        return True
    own = release_of(run.name, run.base)
    if own is not None and own.app in s.apps and s.apps[own.app].current != own.release:
        return True
    deployment = s.deployments.get(run.name)
    # A run keeps its plan when it moves to another release, but the calls of an async flow come from the new code.
    is_call = isinstance(owner, Step) and (s.template_of(owner) is not None or s.scope_of(owner).template != 0)
    if deployment is None or is_call or run.plan == deployment.current.plan:
        return False
    return any(version.plan == run.plan for version in deployment.versions)


# Waiting


def join(s: State, owner: Run | Step) -> None:
    """Give a queued holder of a key its place at the gate, if it has to pass that. The caller then indexes it."""
    leave(s, owner)
    if rate_of(s, owner) is None or _is_exempt(s, owner):
        return
    gate = _edit(s, owner)
    line = _line_for(s, owner)
    line = gate.line(line.name) or line
    s.edit(owner)
    owner.gate_line = line.name
    # The common case needs no section of its own.
    has_turn = _has_attempts(s, owner) and _is_clear(s, gate) and not s.runs[owner_of(owner)[0]].is_held
    _set_line(gate, line._replace(size=line.size + 1))
    _save(s, gate)
    if isinstance(owner, Step):
        owner.due = 0
        if owner.ran_on:
            owner.requeued_wall = s.meta.clock
        if has_turn:
            _give_turn(s, owner)
        elif not owner.reason:
            _set_reason(s, owner, KEY_WAIT)


def _set_reason(s: State, step: Step, reason: str) -> None:
    step.reason = reason
    s.record_event(*owner_of(step), step.status, reason, step.attempt)


def _has_attempts(s: State, owner: Run | Step) -> bool:
    return isinstance(owner, Step) and s.node_of(owner).action.is_task


def _is_exempt(s: State, owner: Run | Step) -> bool:
    """Return whether this is a retry under a policy that lets nothing wait. Rejecting it would lose accepted work."""
    if isinstance(owner, Run) or not (owner.attempt or owner.passage):
        return False
    policy = policy_of(s, owner.concurrency_key, owner_of(owner))
    return policy is not None and policy.when_full != "queue"


def _is_clear(s: State, gate: Gate) -> bool:
    """Return whether a newcomer can pass without overtaking anything."""
    return not gate.lines and gate.opens_at <= s.meta.wall


def _line_for(s: State, owner: Run | Step) -> GateLine:
    """Return an empty line for the owners that can start whenever this one can."""
    if isinstance(owner, Step) and _has_attempts(s, owner):
        is_retry = bool(owner.attempt or owner.ran_on)
        needs = msgspec.msgpack.encode((*s.line_of(owner)[:2], owner.priority, is_retry))
        return GateLine(line_name(owner.concurrency_key, digest(needs)), is_retry=is_retry)
    run = s.runs[owner_of(owner)[0]]
    own = release_of(run.name, run.base)
    app, release = own or ("", "")
    return GateLine(line_name(owner.concurrency_key, digest(release.encode())), app=app, release=release)


def has_worker(s: State, line: GateLine) -> bool:
    """Return whether a line needs no worker, or has one of its release or of the one that its runs would move to."""
    if line.app not in s.apps:
        return not line.app
    names = (release_key(line.app, release) for release in (line.release, s.apps[line.app].current))
    return any(name in s.releases and s.releases[name].has_workers for name in names)


def workers_changed(s: State) -> None:
    """Examine the gates at which runs may be waiting for a worker."""
    for gate in s.gates.values():
        if any(line.app for line in gate.lines):
            s.watch_gate(gate.name)


def leave(s: State, owner: Run | Step) -> None:
    """Take a run or a step away from the gate, if it is there."""
    if owner.gate_line:
        gate = _edit(s, owner)
        _remove(s, gate, owner)
        _save(s, gate)


def _remove(s: State, gate: Gate, owner: Run | Step) -> None:
    line = _line_of(gate, owner)
    s.keys.queue.discard(line.name, owner_of(owner))
    s.edit(owner)
    owner.gate_line = ""
    if isinstance(owner, Step) and owner.has_turn:
        owner.has_turn = False
        line = line._replace(turn=None)
    _set_line(gate, line._replace(size=line.size - 1))


# Turns


def next_owner(s: State) -> Owner | None:
    """Return a waiter that can pass its gate or get the turn of its line, if any."""
    while s.gate_timers and (first := s.gate_timers.first())[0] <= s.meta.wall:
        gate = s.gates[first[1]]
        heads = [
            (line.is_retry != gate.prefers_retry, head)
            for line in gate.lines
            if line.turn is None and has_worker(s, line) and (head := s.keys.head(line.name)) is not None
        ]
        if heads:
            # Retries and first attempts alternate. Apart from that, the longest wait wins.
            _, (_, owner) = min(heads)
            return owner
        s.gate_timers.remove(gate.name)
    return None


def take_turn(s: State, step: Step) -> None:
    """Move the first step of a line to the ready queue."""
    with s.changing_line(step):
        _give_turn(s, step)


def _give_turn(s: State, step: Step) -> None:
    gate = _edit(s, step)
    line = _line_of(gate, step)
    line = line._replace(turn=owner_of(step), blocked_since=line.blocked_since or s.meta.now)
    _set_line(gate, line)
    s.edit(step)
    step.has_turn = True
    if step.reason == KEY_WAIT:
        _set_reason(s, step, "")
    # Behind a step that could not start, this one has waited for a worker as well, and not for the rate.
    pauses = s.run_of(step).pauses
    in_line_ms = s.meta.clock - max(step.queued_at, pauses[-1][1] if pauses else 0)
    queue_timeout.start(s, step, elapsed_ms=max(0, min(in_line_ms, s.meta.now - line.blocked_since)))


def return_turn(s: State, step: Step) -> None:
    """Move a queued or stranded step from the ready queue back to its place in its line."""
    gate = _edit(s, step)
    _set_line(gate, _line_of(gate, step)._replace(turn=None, blocked_since=0))
    with s.changing_line(step):
        if step.status != "queued":
            s.move(step, "queue", KEY_WAIT)
        step.has_turn = False
        step.due = 0
    _save(s, gate)


# Starting


def may_begin(s: State, owner: Run | Step) -> bool:
    """Return whether a run, or a step without attempts, can `begin` without waiting at a gate."""
    if rate_of(s, owner) is None:
        return True
    gate = find(s, owner.concurrency_key)
    return (gate is None or _is_clear(s, gate)) and has_worker(s, _line_for(s, owner))


def begin(s: State, owner: Run | Step) -> None:
    """Count the start of a run, or of a step without attempts, against its key's rate."""
    if rate_of(s, owner) is None:
        leave(s, owner)  # An upgrade may have removed its rate.
    else:
        _pass(s, _edit(s, owner), owner)


def try_start(s: State, step: Step) -> bool:
    """Let the holder of a key pass, for which a slot is free. If the gate is closed, put it in line instead."""
    if rate_of(s, step) is None or _is_exempt(s, step):
        leave(s, step)
        return True
    gate = _edit(s, step)
    if gate.opens_at <= s.meta.wall:
        _pass(s, gate, step)
        s.edit(step)
        step.passage = Passage(step.token + 1, gate.started_us, gate.rate)
        return True
    if step.has_turn:
        return_turn(s, step)
    else:
        # It was queued before it had a rate, or under earlier rules.
        with s.changing_line(step):
            join(s, step)
    return False


def _pass(s: State, gate: Gate, owner: Run | Step) -> None:
    """Close a gate behind an owner that starts."""
    gate.started_us = _next_start_us(s, gate.started_us, gate.rate)
    if (line := gate.line(owner.gate_line)) is not None:
        gate.prefers_retry = not line.is_retry
        _set_line(gate, line._replace(blocked_since=0))
        _remove(s, gate, owner)
    _save(s, gate)


def place_again(s: State, step: Step, *, has_reached_worker: bool) -> None:
    """Prepare a step whose attempt does not count. The key gets the start back if no worker has received it."""
    passage = step.passage
    if passage is None:
        return
    if not has_reached_worker and step.passed_rate is not None and rate_of(s, step) is not None:
        gate = _edit(s, step)
        if gate.started_us == passage.started_us:
            gate.started_us -= interval_us(gate.rate)
            _save(s, gate)
    if not step.attempt:
        step.passage = None  # It is no retry, so it passes the gate under any policy.
