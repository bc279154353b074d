"""Pauses of the named queues of apps.

Placement finds no member for the steps of a paused queue, and yet does not strand them. They stay `queued` in their
order, in memory or on disk, and nothing reports that they lack a worker. They do not move to another release either,
until the queue is resumed. Pausing their runs was rejected: it takes an entry per run, keeps the runs in memory, and
stops their steps in other queues too.

A pause belongs to the app, so no release affects it. It stops no clock: a `queue_timeout` says when a step is no longer
wanted, whatever has delayed it.
"""

from __future__ import annotations

from graft.engine import dispatch
from graft.engine.commands import PauseQueue
from graft.engine.records import QueuePause
from graft.engine.state import State
from graft.plan.named_queues import queue_key


def apply(s: State, command: PauseQueue) -> None:
    """Pause or resume a queue. Pausing it again changes only the note."""
    name = queue_key(command.app, command.queue)
    pause = s.queue_pauses.get(name)
    if command.paused:
        if pause is None:
            pause = QueuePause(name, command.app, command.queue, since=s.meta.clock)
            s.add(pause)
        s.edit(pause)
        pause.note = command.note
    elif pause is not None:
        s.delete(pause)
    s.placement.forget_choices()
    s.queue.forget_choices()
    dispatch.review_stranded(s)
