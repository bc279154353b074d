"""How runs are searched for, and the fields that an expression over runs reads (`graft runs --where`).

The expression is parsed and checked by whoever asks, and travels as a tree; the member that answers evaluates it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

import msgspec
from attrs import frozen

from graft.api.moments import iso

if TYPE_CHECKING:
    from graft.api.runs import RunSummary


@frozen
class RunQuery:
    """Which runs are wanted: all of it has to be true. `prefix`: of their ids; `name`: of their flow; `hooks`: also
    runs that are hooks of others; `where`: a tree over `FIELDS`; `search`: words that occur in them; `live`: they have
    not ended."""

    prefix: str = ""
    name: str = ""
    hooks: bool = False
    where: Any = None
    search: str = ""
    live: bool = False

    @property
    def is_search(self) -> bool:
        """Whether more is asked for than any member can tell."""
        return self.where is not None or bool(self.search)


class RunDetails(msgspec.Struct, frozen=True):
    """What can be searched beside the summary. `params` are those that are not secret; the error is that of the first
    step that failed, `error_text` tells of all."""

    params: Mapping[str, Any]
    labels: Mapping[str, str]
    error_type: str = ""
    error_text: str = ""


class LookedAtRun:
    """A run while it is looked at. Its details are read when something asks for them. `now`: wall ms."""

    def __init__(self, summary: RunSummary, read: Callable[[], RunDetails], now: int) -> None:
        self.summary, self.now, self._read = summary, now, read

    @cached_property
    def details(self) -> RunDetails:
        return self._read()


_ERROR: Final = ("record", (("type", "string"), ("text", "string")))

# name: (type, what it is, how it is read)
FIELDS: Final[dict[str, tuple[Any, str, Callable[[LookedAtRun], Any]]]] = {
    "id": ("string", "text", lambda run: run.summary.run_id),
    "name": ("string", "of the flow", lambda run: run.summary.name),
    "status": ("string", "as shown: running, waiting, interrupted, succeeded, …", lambda run: run.summary.condition),
    "reason": ("string", "text", lambda run: run.summary.reason),
    "paused": ("string", "why; '' when it is not", lambda run: run.summary.paused),
    "waiting": ("string", "for what; '' when for nobody", lambda run: run.summary.waiting or ""),
    "schedule": ("string", "that started it; '' for a person", lambda run: run.summary.schedule),
    "generation": ("int", "1, 2, …", lambda run: run.summary.generation),
    "started_at": ("string", "UTC as ISO 8601", lambda run: iso(run.summary.started_at)),
    "ended_at": ("string", "'' while it goes on", lambda run: iso(run.summary.ended_at) or ""),
    "took": ("float", "seconds", lambda run: run.summary.took_ms(run.now) / 1000),
    "age": ("float", "seconds since its start", lambda run: (run.now - run.summary.started_at) / 1000),
    "params": ("record", "params.NAME; null where the run has none", lambda run: run.details.params),
    "labels": ("record", "labels.NAME, of the flow; likewise", lambda run: run.details.labels),
    "error": (
        _ERROR,
        "error.type and error.text; '' when nothing failed",
        lambda run: {"type": run.details.error_type, "text": run.details.error_text},
    ),
}
