"""The deadlines of `late` hooks. `graft.engine.lateness` reports those that pass.

Each is a row of the `keys` table, in order of time. So it costs no memory, and passes in the same way whether its run
is active, paused or shelved, or does not exist. Only the earliest has a timer.

Deadlines are in wall time, because queueing, pauses and downtime all make a result late.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from graft.engine import batches
from graft.engine.backlog import rows
from graft.engine.records import NONE, Run, id_key, run_key
from graft.engine.state import State
from graft.plan.hooks import LATE_EVENT
from graft.statuses import FINAL

_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder().decode


class Deadline(NamedTuple):
    """A deadline for a `run`, a `schedule` or the `value` of a join."""

    subject: str  # the id that the run has or would have had, or the label of the value
    run: int = 0
    schedule: str = ""
    reason: str = ""  # why the schedule has started no run
    value: bytes = b""  # a `MatchedValue.key`


def delay_of(s: State, plan: str) -> int:
    """Return the `after` of a pinned plan's `late` hook in ms, or 0 if there is no plan or it has no such hook."""
    hook = s.pinned_plan(plan).hooks.get(LATE_EVENT) if plan else None
    return 0 if hook is None else hook.plan.root.nodes[0].late_after_ms


def _key(due: int, deadline: Deadline) -> bytes:
    identity = run_key(deadline.run) if deadline.run else deadline.value or id_key(deadline.subject)
    return rows.DEADLINES + rows.number_part(due) + identity


def add(s: State, due: int, deadline: Deadline) -> None:
    """Set a deadline for the wall time `due`, which may have passed."""
    s.write("keys", _key(due, deadline), _pack(deadline))
    if not 0 < s.meta.next_deadline <= due:
        _set_timer(s, max(due, 1))


def remove(s: State, due: int, deadline: Deadline) -> None:
    s.write("keys", _key(due, deadline), None)


def _set_timer(s: State, due: int) -> None:
    s.meta.next_deadline = due
    if due:
        s.set_wake(due, 0, 0, NONE)


def take_due(s: State) -> Iterator[Deadline]:
    """Remove and yield a batch of the deadlines that have passed, earliest first."""
    earliest = list(islice(s.shelf.scan(rows.DEADLINES), batches.BATCH_SIZE + 1))
    due = [row for row in earliest[: batches.BATCH_SIZE] if rows.time_of(row) <= s.meta.wall]
    _set_timer(s, max(rows.time_of(earliest[len(due)]), 1) if len(earliest) > len(due) else 0)
    for row in due:
        data = s.shelf.row(rows.DEADLINES + row)
        assert data is not None, "the row was just listed"
        s.write("keys", rows.DEADLINES + row, None)
        yield Deadline(*_unpack(data))


# Runs


def run_started(s: State, run: Run) -> None:
    """Set a new run's deadline, counting from its scheduled time or the end of its delay. A backfill has none."""
    if run.is_backfill or run.status in FINAL or not (delay := delay_of(s, run.plan)):
        return
    start = run.scheduled_time - s.meta.clock_offset if run.scheduled_time else run.due_wall or s.meta.wall
    run.late_at = start + delay
    add(s, run.late_at, Deadline(run.id, run.no))


def run_finished(s: State, run: Run) -> None:
    """Remove a run's deadline, unless it has passed: that is reported even if the run ends before the timer fires."""
    if run.late_at > s.meta.wall:
        remove(s, run.late_at, Deadline(run.id, run.no))
    elif run.late_at:
        s.write("keys", rows.LATE_RUNS + run_key(run.no), None)


def run_reopened(s: State, run: Run) -> None:
    """Restore the deadline of a retried run, if that is still ahead."""
    if run.late_at > s.meta.wall:
        add(s, run.late_at, Deadline(run.id, run.no))
