"""Text and JSON output for the queues of flows, and for the named queues of apps."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any, Final

from attrs import asdict

from graft import formatting
from graft.api.resources import NamedQueueView, QueueView
from graft.api.timestamps import iso
from graft.cli.render.styles import Span
from graft.cli.render.table import print_table
from graft.cli.render.terminal import Paint, out
from graft.platform.wall_clock import now_ms
from graft.utilities.safe_text import plain_text

COLUMNS: Final = ("FLOW", "QUEUED", "OLDEST", "RUNNING", "WAITING", "STARTED", "FINISHED", "FAILED")
NAMED_COLUMNS: Final = ("QUEUE", "APP", "LENGTH", "OLDEST", "RUNNING", "WORKERS", "STATE")
MAX_ROWS: Final = 20


def queue_records(queues: Sequence[QueueView]) -> dict[str, Any]:
    """Return the key `queues` of `graft status --json`."""
    return {"queues": [asdict(queue) | {"oldest_queued_at": iso(queue.oldest_queued_at)} for queue in queues]}


def print_queues(queues: Sequence[QueueView]) -> None:
    """Print the longest queues after a blank line, if there are any."""
    if not queues:
        return
    longest = sorted(queues, key=lambda queue: (-queue.queued, -queue.failed, -queue.started))[:MAX_ROWS]
    out()
    print_table(COLUMNS, [_row(queue) for queue in longest], shrink_column=0)
    note = f"started, finished and failed in the last {queues[0].period_ms // 60_000} minutes"
    if len(queues) > MAX_ROWS:
        note += f"; --json lists all {len(queues)} flows"
    out(Paint.of(sys.stdout)(note, "dim"))


def _row(queue: QueueView) -> list[Span]:
    return [
        (queue.flow, ""),
        (str(queue.queued), "yellow" if queue.queued else "dim"),
        (formatting.duration(queue.age_ms(now_ms())), "") if queue.queued else ("-", "dim"),
        (str(queue.running), ""),
        (str(queue.waiting), ""),
        (str(queue.started), ""),
        (str(queue.finished), ""),
        (str(queue.failed), "red" if queue.failed else "dim"),
    ]


def named_queue_record(queue: NamedQueueView) -> dict[str, Any]:
    return asdict(queue) | {"oldest_queued_at": iso(queue.oldest_queued_at), "paused_at": iso(queue.paused_at)}


def print_named_queues(queues: Sequence[NamedQueueView]) -> None:
    print_table(NAMED_COLUMNS, [_named_row(queue) for queue in queues], shrink_column=len(NAMED_COLUMNS) - 1)


def _named_row(queue: NamedQueueView) -> list[Span]:
    return [
        (queue.name, ""),
        (queue.app, ""),
        (str(queue.length), "yellow" if queue.length else "dim"),
        (formatting.duration(queue.age_ms(now_ms())), "") if queue.length else ("-", "dim"),
        (str(queue.running), ""),
        (str(queue.workers), ""),
        _state(queue),
    ]


def _state(queue: NamedQueueView) -> Span:
    if queue.paused_at is not None:
        return plain_text(f"paused {formatting.timestamp(queue.paused_at)} {queue.pause_note}"), "yellow"
    if queue.lacks_worker or not queue.workers:
        return "no worker", "red" if queue.length else "dim"
    return "active", "dim"
