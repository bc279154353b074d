"""Rendering of a run for `graft show`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

import attrs

from graft import formatting
from graft.analysis.failures import fatal_errors
from graft.api.bundles import split_base
from graft.api.json_records import OMITTED, TIMESTAMPS
from graft.cli.render import styles
from graft.cli.render.board import Board
from graft.cli.render.plans import format_params
from graft.cli.render.styles import Span
from graft.cli.render.summary import headline
from graft.cli.render.tree import tree_lines
from graft.engine_driver.state.reasons import display_reason
from graft.plan.migration import short_hash
from graft.plan.tags import displayed
from graft.statuses import NOT_UNDONE, PERSON, STORE_FULL

if TYPE_CHECKING:
    from graft.api.anomalies import RunAssessment
    from graft.api.runs import EventView, RunView, StepProgress

RENDERED_FIELDS: Final = OMITTED | {
    *("run_id", "name", "status", "paused", "reason", "waiting", "started_at", "ended_at"),
    *("params", "error", "outputs", "hooks", "state", "added", "started_by", "unread_signals"),
}
"""Run fields that are rendered separately, and so are omitted from the generic list."""
HASH_DIGITS: Final = 12  # digits of the bundle hash to show


def run_lines(
    view: RunView, now: int, updates: Sequence[StepProgress] = (), *, everything: bool, unicode: bool
) -> Iterator[list[Span]]:
    """Render a run. `now` is in Unix milliseconds."""
    yield from head_lines(view, unicode=unicode)
    yield []
    for line in tree_lines(build_board(view, updates), now, everything=everything, unicode=unicode):
        yield [("  ", ""), *line]
    yield from end_lines(view, unicode=unicode)


def head_lines(view: RunView, *, unicode: bool) -> Iterator[list[Span]]:
    yield headline(view, unicode=unicode)
    by = f" by {view.started_by}" if view.started_by not in ("", f"schedule:{view.schedule}") else ""
    yield [("  " + ", ".join([f"started {formatting.timestamp(view.started_at)}{by}", *extra_fields(view)]), "dim")]
    if (view.status in ("queued", "cancelled") and view.reason) or view.reason.endswith(NOT_UNDONE):
        yield [(f"  {display_reason(view.reason)}", "yellow")]
    if view.signal_warning:
        yield [(f"  warning: {view.signal_warning}", "yellow")]
    for name, text in format_params(view.plan, view.params):
        yield [(f"  {name} = {text}", "dim")]
    if view.paused == PERSON:
        yield [(f"  {display_reason(view.reason)}", "yellow")]
    if view.paused == STORE_FULL and view.waiting:
        yield [(f"  waiting for {display_reason(view.waiting)}", "yellow")]


def build_board(view: RunView, updates: Sequence[StepProgress] = ()) -> Board:
    board = Board.of(view)
    for update in updates:
        board.set_progress(update)
    for error in fatal_errors(view):  # the full errors follow the tree
        board.abbreviate_error(error)
    return board


def end_lines(view: RunView, *, unicode: bool) -> Iterator[list[Span]]:
    """Render a run's errors, outputs, state and hooks."""
    for error in fatal_errors(view):
        yield []
        yield from styles.error_lines(error)
    if view.outputs:
        yield []
        yield [("outputs", "bold")]
        yield from ([("  " + line, "")] for line in formatting.pretty_json(displayed(view.outputs)).split("\n"))
    if view.state:
        yield []
        yield [("state", "bold")]
        yield from ([("  " + line, "")] for line in formatting.pretty_json(displayed(view.state)).split("\n"))
    if view.hooks:
        yield []
        yield [("hooks", "bold")]
        for hook in view.hooks:
            yield [("  ", ""), *headline(hook, unicode=unicode)]


def assessment_lines(assessment: RunAssessment) -> Iterator[list[Span]]:
    """Render a run's anomalies and its estimated time remaining, if it has any."""
    if assessment.anomalies:
        yield []
        yield [("anomalies", "bold"), (" (only the first steps were checked)" * assessment.is_partial, "dim")]
        yield from ([(f"  {anomaly.message}", "yellow")] for anomaly in assessment.anomalies)
    if (remaining := assessment.remaining_ms) is not None:
        text = f"about {formatting.duration(remaining)} remaining" if remaining else "expected to finish soon"
        yield []
        yield [(text, "dim")]


def extra_fields(view: RunView) -> Iterator[str]:
    """Yield the run's remaining fields, such as `generation 2`. New fields appear here automatically."""
    if bundle := split_base(view.flow_base):
        yield f"bundle {bundle[0][:HASH_DIGITS]}"
    if view.upgrades:
        yield f"plan {short_hash(view.plan)}"
    for field in attrs.fields(type(view)):
        value = getattr(view, field.name)
        if field.name in TIMESTAMPS and value:
            value = formatting.timestamp(value)
        elif field.name == "cost" and value:
            value = formatting.cost(value)
        if field.name not in RENDERED_FIELDS and value and (field.name, value) != ("generation", 1):
            yield f"{field.name.replace('_', ' ')} {value}"


def event_line(event: EventView, number: int) -> list[Span]:
    what = formatting.status_label(event.what).ljust(12)
    attempt = f"  attempt {event.attempt}" if event.attempt > 1 and event.path else ""
    return [
        (f"{number:>5}  ", "dim"),
        (f"{formatting.timestamp(event.at)}.{event.at % 1000:03d}  ", "dim"),
        (what, styles.style(event.what)),
        (f"  {event.path or event.run_id}", "" if event.path else "bold"),
        (attempt, "dim"),
        (f"  {display_reason(event.reason)}" if event.reason else "", ""),
    ]
