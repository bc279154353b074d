"""Steps that wait for another run (`graft.plan.peers`), and the closed signals for which a sender may wait.

A step waits for one *topic* of its peer, so that a reply does not wake the other callers of a busy run. The engine
cannot read results, so waking only makes the step `ready`. The leader then ends it, or has it wait again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from graft.engine import batches, steps
from graft.engine.backlog import moves
from graft.engine.effects import Announced
from graft.engine.records import NONE, REOPEN_TOPIC, ClosedSignal, Run, Step
from graft.engine.replay_rules import REQUEST_CHANGE_RULES
from graft.engine.scheduler.wait_index import peer_group
from graft.engine.state import State


def wake(s: State, run: Run, topics: Iterable[int] | None = None) -> None:
    """Make the steps ready that wait for these topics of a run, or for any."""
    topics = None if topics is None else set(topics)
    moves.wake_callers(s, run.no, topics)
    by_topic = s.peer_calls.get(run.no)
    if by_topic is None:
        return
    waiters: list[Step] = []
    for topic in sorted(by_topic if topics is None else topics):
        waiters += batches.start_scan(s, peer_group(run.no, topic))
    for step in sorted(waiters, key=steps.key_of):
        wake_step(s, step)


def wake_step(s: State, step: Step) -> None:
    """Have the leader look at the peer of a waiting step."""
    s.move(step, "join")
    s.effects.append(steps.decide(s, step))


def requests_changed(s: State, run: Run, numbers: Iterable[int] | None = None) -> None:
    """Wake the senders of requests whose outcome may have changed: those with these numbers, or all."""
    if s.meta.rules < REQUEST_CHANGE_RULES or not run.has_requests:
        return
    s.edit(run)
    run.replies += 1
    if numbers is None:
        moves.wake_callers(s, run.no, None)
        numbers = [topic for topic in s.peer_calls.get(run.no, ()) if topic > 0]
    wake(s, run, numbers)


def close_signal(s: State, step: Step, name: str) -> None:
    """Have a step's run refuse a signal from now on, and finish the step."""
    run = s.run_of(step)
    if not any(closed.name == name and closed.scopes[0] == step.scope for closed in run.closed_signals):
        scopes = [step.scope]
        while (parent := s.scopes[run.no, scopes[-1]].parent_scope) != NONE:
            scopes.append(parent)
        s.edit(run)
        run.closed_signals = (*run.closed_signals, ClosedSignal(name, tuple(scopes), step.ordinal))
    s.move(step, "join")
    step.started_wall = s.meta.clock
    steps.finish(s, step, "succeeded", value=b"null")


def reopen_signals(s: State, run: Run, is_reopened: Callable[[ClosedSignal], bool]) -> None:
    """Have a run accept some of its closed signals again."""
    remaining = tuple(closed for closed in run.closed_signals if not is_reopened(closed))
    if len(remaining) < len(run.closed_signals):
        s.edit(run)
        run.closed_signals = remaining
        s.effects.append(Announced(run.no, (REOPEN_TOPIC,)))
        wake(s, run, (REOPEN_TOPIC,))
