"""Conversion of a run's history into spans.

Ids are hashes of positions in the history. Every member therefore computes the same ones without storing them, and a
new leader can report an attempt whose member crashed. Spans held open in memory would be lost with their process.
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import blake2b
from typing import Final

from attrs import define

from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.effects import Happened, HistoryEvent
from graft.engine.journal import FORGOTTEN
from graft.engine.records import NONE, UNDO, Run, digest
from graft.namespaces import namespace_of, unqualified
from graft.plan import Node
from graft.plan.calls import is_function
from graft.plan.error_types import PREEMPTED
from graft.plan.start_context import traceparent_of
from graft.plan.traceparents import Traceparent, parse_traceparent
from graft.reasons import parse_reason
from graft.statuses import BAD, FINAL, LOST_MEMBER, STATUSES

ENDS_ATTEMPT: Final = frozenset(STATUSES) - {"running", "cancelling"}


Position = tuple[int, int]  # a step's scope and ordinal


def starts_attempt(event: HistoryEvent) -> bool:
    """Return whether a step's event starts an attempt. Opening a scope and reattaching to a job do not."""
    return (
        event.kind == "running"
        and event.attempt > 0
        and (not event.reason or parse_reason(event.reason).kind == "placed")
    )


def member_of(start: HistoryEvent) -> str:
    """Return the member on which an attempt started, or "" if the cluster had only one."""
    return parse_reason(start.reason).member


def ends_run(event: HistoryEvent) -> bool:
    return event.ordinal == NONE and event.kind in FINAL


def error_type(event: HistoryEvent) -> str:
    """Return the error type of the attempt or step that `event` ends, or "" if it did not fail."""
    reason = parse_reason(event.reason)
    if event.kind == "queued":
        return reason.heading if reason.heading in (LOST_MEMBER, PREEMPTED) else ""
    is_failure = event.kind in BAD or event.kind in ("backing_off", "uncertain", "waiting")
    if not is_failure or reason.kind == "not_ready":
        return ""
    if reason.error_type:
        return reason.error_type
    return {"timed_out": "timeout", "waiting": LOST_MEMBER}.get(event.kind, event.kind)


def async_node(values: Values, run: int, event: HistoryEvent) -> Node | None:
    """Return the node of an event's step if that belongs to an async flow, or else None."""
    scope = values.scope(run, event.scope)
    graph = values.graph(scope)
    if graph.journal is None or event.ordinal == UNDO:
        return None
    node = graph.nodes[event.ordinal]
    return values.call_node(scope, event.ordinal) if node is FORGOTTEN else node


@define
class Span:
    """A run, step or attempt. Times are Unix ms, and a root has the parent 0.

    `link` is the span that started the run. It is not the parent, since a run outlasts its request, and its trace is
    exported only when it finishes.
    """

    trace: int
    id: int
    parent: int
    name: str
    attributes: dict[str, str | int]
    start: int
    end: int = 0
    error: str = ""
    link: Traceparent | None = None


def trace_id(cluster: str, number: int, run_id: str) -> int:
    """Return a run's trace id. The run's number distinguishes it from removed runs that had the same id."""
    return int.from_bytes(blake2b(f"{cluster} {number} {run_id}".encode(), digest_size=16).digest())


def span_id(trace: int, kind: str, index: int, position: Position = (0, NONE)) -> int:
    """Return the id of the `run`, `step` or `attempt` span that starts at a log index."""
    return digest(f"{trace} {kind} {index} {position}".encode())


def run_spans(view: StateView, values: Values, run: Run, trace: int, last: int) -> Iterator[list[Span]]:
    """Yield, for each log entry, the finished spans of the execution that ended at the log index `last`.

    A manual retry is another execution, whose span is a child of the first. Raises StoreCorrupt, or stops before the
    run's span, if the run is removed meanwhile.
    """
    after = 0
    for batch in view.history_before(run, last) if run.generation > 1 else ():
        if any(map(ends_run, batch.events)):
            after = batch.index
            break
        yield []
    builder = None
    for batch in view.history(run, after):
        builder = builder or _SpanBuilder(values, run, trace, after, batch.wall)
        yield list(builder.add(batch))
        if batch.index >= last:
            return


class _SpanBuilder:
    """The open spans of the execution that follows the log index `after`."""

    def __init__(self, values: Values, run: Run, trace: int, after: int, start: int) -> None:
        self._values, self._run, self._trace = values, run.no, trace
        self._attributes: dict[str, str | int] = {
            "graft.namespace": namespace_of(run.id),
            "graft.flow": unqualified(run.name),
            "graft.run_id": unqualified(run.id),
        }
        name, parent = ("retry", span_id(trace, "run", 0)) if after else ("run", 0)
        name += f" {unqualified(run.name)}"
        self._root = Span(trace, span_id(trace, "run", after), parent, name, dict(self._attributes), start)
        self._root.link = parse_traceparent(traceparent_of(run.context))
        self._steps: dict[Position, Span] = {}
        self._attempts: dict[Position, Span] = {}

    def add(self, batch: Happened) -> Iterator[Span]:
        """Yield the spans that a log entry finishes."""
        for event in batch.events:
            if event.ordinal != NONE and event.kind in STATUSES and event.kind != "pending":
                yield from self._add_step_event(batch, event)
        for event in filter(ends_run, batch.events):
            for span in (*self._attempts.values(), *self._steps.values()):  # an upgrade removed their nodes
                yield _finish(span, batch.wall, event._replace(kind="cancelled"))
            yield _finish(self._root, batch.wall, event._replace(reason=""))

    def _add_step_event(self, batch: Happened, event: HistoryEvent) -> Iterator[Span]:
        position, is_start = (event.scope, event.ordinal), starts_attempt(event)
        node = async_node(self._values, self._run, event)
        is_start &= node is None or not is_function(node)  # the history omits most activations of a function
        step = self._steps.get(position) or self._open_step(batch, position, node)
        if (is_start or event.kind in ENDS_ATTEMPT) and position in self._attempts:
            yield _finish(self._attempts.pop(position), batch.wall, event)
        if is_start:
            attributes = step.attributes | {"graft.attempt": event.attempt}
            if member := member_of(event):
                attributes["graft.member"] = member
            id = span_id(self._trace, "attempt", batch.index, position)
            self._attempts[position] = Span(self._trace, id, step.id, "attempt", attributes, batch.wall)
        elif event.kind in FINAL:
            scope = self._values.scope(self._run, event.scope)  # a retry may reopen a parent after its child
            step.parent = self._steps.get((scope.parent_scope, scope.parent_ordinal), self._root).id
            yield _finish(self._steps.pop(position), batch.wall, event)

    def _open_step(self, batch: Happened, position: Position, node: Node | None) -> Span:
        path = self._values.paths.path(self._run, *position)
        name, is_item, _ = path.rpartition("/")[2].partition("[")
        name = name if node is None else node.name  # without the number of a call
        span = self._steps[position] = Span(
            self._trace,
            span_id(self._trace, "step", batch.index, position),
            self._root.id,
            f"{name}[]" if is_item else name,  # backends index spans by name, so it omits the item's key
            self._attributes | {"graft.step": path},
            batch.wall,
        )
        return span


def _finish(span: Span, end: int, event: HistoryEvent) -> Span:
    span.end, span.error = max(span.start, end), error_type(event)
    span.attributes["graft.status"] = event.kind
    if span.error:
        span.attributes["error.type"] = span.error
    return span
