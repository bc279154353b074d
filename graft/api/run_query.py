"""Run queries, and the fields available to `graft runs --where`.

The caller parses and type-checks the expression, and the service evaluates the resulting tree.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

import msgspec
from attrs import define, field, frozen

from graft.api.timestamps import iso

if TYPE_CHECKING:
    from graft.api.runs import RunSummary


FAILING: Final = ("var", "failing")
"""The expression that selects the failed runs that still need attention."""


def comparison(name: str, operator: str, value: str | list[str]) -> Any:
    """Return the expression that compares a field with a constant."""
    constant = ("const", value) if isinstance(value, str) else ("list", *(("const", item) for item in value))
    return ("compare", ("var", name), ((operator, constant),))


def combine_filters(one: Any, other: Any) -> Any:
    """Return the conjunction of two filters. None matches everything."""
    return one if other is None else other if one is None else ("and", one, other)


def ran_on_filter(release: str | None) -> Any:
    """Return the expression that selects the runs with a step on a release, or None if none is given."""
    return None if release is None else ("compare", ("const", release), (("in", ("var", "ran_on")),))


IS_ACTIVE: Final = ("var", "active")
IS_PARKED: Final = ("var", "parked")
IS_SUSPECT: Final = ("var", "suspect")
IS_PAUSED: Final = comparison("paused", "!=", "")  # This includes interrupted runs.
OUTSIDE_APPS: Final = comparison("app", "==", "")


@frozen
class RunQuery:
    """A filter for runs. A run must satisfy every condition.

    Attributes:
        prefix: A prefix of the run id.
        name: The name of the flow.
        hooks: Include hook runs.
        where: An expression tree over `FIELDS`.
        search: Words that must occur in the run.
        live: Match only unfinished runs.
        with_params: Fill `RunPage.params`.
    """

    prefix: str = ""
    name: str = ""
    hooks: bool = False
    where: Any = None
    search: str = ""
    live: bool = False
    with_params: bool = False

    @property
    def is_search(self) -> bool:
        """True if the query uses `where` or `search`."""
        return self.where is not None or bool(self.search)


@frozen
class RunPage:
    """A page of matching runs.

    Attributes:
        below: The cursor of the next page, or None at the end.
        params: By run id, the params that are not secret, as abbreviated text.
    """

    runs: list[RunSummary]
    below: int | None
    params: Mapping[str, dict[str, str]] = field(factory=dict)


class RunDetails(msgspec.Struct, frozen=True):
    """The searchable data that is not in the summary.

    `params` excludes secrets. `error_type` is that of the first failed step, and `error_text` covers all of them.
    """

    params: Mapping[str, Any]
    labels: Mapping[str, str]
    error_type: str = ""
    error_text: str = ""
    queue: str = ""


@define(eq=False, slots=False)
class CandidateRun:
    """A run that is being matched against a query. Details load lazily. `now` is Unix time in milliseconds."""

    summary: RunSummary
    _read: Callable[[], RunDetails]
    read_causes: Callable[[], str]
    read_releases: Callable[[], list[str]]
    now: int
    is_failing: bool = False
    is_active: bool = False
    is_suspect: bool = False

    @cached_property
    def details(self) -> RunDetails:
        return self._read()


_ERROR: Final = ("record", (("type", "string"), ("text", "string")))

# name: (type, description, getter)
FIELDS: Final[dict[str, tuple[Any, str, Callable[[CandidateRun], Any]]]] = {
    "id": ("string", "the run id", lambda run: run.summary.run_id),
    "name": ("string", "the flow name", lambda run: run.summary.name),
    "status": ("string", "queued, running, waiting, interrupted, succeeded, …", lambda run: run.summary.filter_status),
    "failing": ("bool", "failed, and not dismissed, handled or superseded", lambda run: run.is_failing),
    "dismissed": ("string", "who dismissed its failure and why, or ''", lambda run: run.summary.dismissed),
    "reason": ("string", "the reason for the status", lambda run: run.summary.reason),
    "paused": ("string", "why it is paused, or ''", lambda run: run.summary.paused),
    "waiting": ("string", "the input it is waiting for, or ''", lambda run: run.summary.waiting or ""),
    "queued": ("bool", "whether it only lacks a slot, pool, key or worker", lambda run: run.summary.is_queued),
    "active": ("bool", "whether a step is running, unless the run is paused", lambda run: run.is_active),
    "parked": ("bool", "whether its code cannot continue it", lambda run: run.summary.is_parked),
    "suspect": ("bool", "whether a recovery has left its remaining `once` steps in doubt", lambda run: run.is_suspect),
    "schedule": ("string", "the schedule that started it, or ''", lambda run: run.summary.schedule),
    "app": ("string", "the app whose workers run it, or ''", lambda run: run.summary.app),
    "release": ("string", "the release of its app that it belongs to now, or ''", lambda run: run.summary.release),
    "ran_on": (("list", "string"), "the releases that called or ran its steps", lambda run: run.read_releases()),
    "queue": ("string", "the queue of an enqueued task, or '' for a flow", lambda run: run.details.queue),
    "tenant": ("string", "the tenant that it was started for, or ''", lambda run: run.summary.tenant),
    "generation": ("int", "1, 2, …", lambda run: run.summary.generation),
    "started_at": ("string", "ISO 8601 in UTC", lambda run: iso(run.summary.started_at)),
    "ended_at": ("string", "'' until it finishes", lambda run: iso(run.summary.ended_at) or ""),
    "took": ("float", "seconds", lambda run: run.summary.took_ms(run.now) / 1000),
    "age": ("float", "seconds since it started", lambda run: (run.now - run.summary.started_at) / 1000),
    "params": ("record", "params.NAME; null if missing", lambda run: run.details.params),
    "labels": ("record", "labels.NAME; null if missing", lambda run: run.details.labels),
    "error": (
        _ERROR,
        "error.type and error.text; '' when nothing failed",
        lambda run: {"type": run.details.error_type, "text": run.details.error_text},
    ),
}
