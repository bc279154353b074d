"""Text and JSON output for the named queues of apps."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from attrs import asdict

from graft import formatting
from graft.api.resources import NamedQueueView
from graft.api.timestamps import iso
from graft.cli.render.styles import Span
from graft.cli.render.table import print_table
from graft.platform.wall_clock import now_ms
from graft.utilities.safe_text import plain_text

COLUMNS: Final = ("QUEUE", "APP", "LENGTH", "OLDEST", "RUNNING", "WORKERS", "STATE")


def named_queue_record(queue: NamedQueueView) -> dict[str, Any]:
    return asdict(queue) | {"oldest_queued_at": iso(queue.oldest_queued_at), "paused_at": iso(queue.paused_at)}


def print_named_queues(queues: Sequence[NamedQueueView]) -> None:
    print_table(COLUMNS, [_row(queue) for queue in queues], shrink_column=len(COLUMNS) - 1)


def _row(queue: NamedQueueView) -> list[Span]:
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
