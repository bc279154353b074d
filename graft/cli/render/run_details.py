"""Rendering of a run for `graft show`.

Loops and large maps list only their active and failed children, and long async flows also their latest calls.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

import attrs

from graft import formatting
from graft.api.bundles import split_base
from graft.api.json_records import OMITTED, TIMESTAMPS, walk_steps
from graft.cli.render import styles
from graft.cli.render.board import Board, Line, Row, label_of, render_row
from graft.cli.render.plans import format_params
from graft.cli.render.styles import Span
from graft.cli.render.summary import app_advice_lines, headline
from graft.engine.driver.state.reason_formatting import display_reason
from graft.plan.migration import short_hash
from graft.plan.tags import displayed
from graft.reasons import parse_reason
from graft.statuses import ACTIVE, BAD, FINAL, INTERRUPTED, MANUAL, STORE_FULL
from graft.use_cases.explanations.failures import fatal_errors
from graft.use_cases.explanations.inspection.nurseries import NURSERY, Nursery, nest

SMALL_MAP = 12
MAX_ITEMS = 50
MAX_COLUMN = 44


def tree_lines(board: Board, now: int, *, everything: bool = False, unicode: bool = True) -> list[list[Span]]:
    rows = list(tree_rows(board.root, everything=everything))
    widths = [len(label_of(row.line)) + 2 * row.depth for row in rows if row.line is not None]
    column = min(MAX_COLUMN, max(widths, default=0) + 4)
    return [render_row(row, now, column, idle=board.idle, unicode=unicode) for row in rows]


def tree_rows(root: Line, *, everything: bool = False) -> Iterator[Row]:
    waiting: list[Iterator[Row]] = [_child_rows(root, 0, everything)]
    while waiting:
        row = next(waiting[-1], None)
        if row is None:
            waiting.pop()
            continue
        yield row
        if row.line is not None and any(row.line.counts.values()):
            waiting.append(_child_rows(row.line, row.depth + 1, everything))


def _child_rows(scope: Line, depth: int, everything: bool) -> Iterator[Row]:
    lines = list(scope.children.values())
    if any(line.call is not None for line in lines):
        yield from _call_rows(scope, depth, everything)
        return
    if everything or scope.layer is None or (scope.is_map and sum(scope.counts.values()) <= SMALL_MAP):
        yield from (Row(depth, line) for line in lines)
        if (earlier := sum(scope.counts.values()) - len(lines)) > 0:
            yield Row(depth, None, (("succeeded", earlier),))
        return
    notable = [line for line in lines if line.status in BAD or line.status in ACTIVE][:MAX_ITEMS]
    yield from (Row(depth, line) for line in notable)
    hidden = Counter(map(_counted_as, lines))
    hidden["succeeded"] = scope.counts["succeeded"]  # not all of them have lines
    hidden.subtract(map(_counted_as, notable))
    if not scope.is_map:
        del hidden["succeeded"], hidden["skipped"]  # the label already counts the iterations
    elif scope.status not in FINAL:
        hidden["pending"] += (scope.total or 0) - sum(scope.counts.values())  # items not yet created
    if more := tuple((status, number) for status, number in hidden.items() if number > 0):
        yield Row(depth, None, more)


def _call_rows(scope: Line, depth: int, everything: bool) -> Iterator[Row]:
    """Yield the rows of an async flow: its latest calls, and some earlier ones that are active or failed."""
    lines = list(scope.children.values())
    earlier = [] if everything else [line for line in lines if line.call is not None][:-MAX_ITEMS]
    active, failed = ([line for line in earlier if line.status in statuses] for statuses in (ACTIVE, BAD))
    hidden = set(earlier) - {*active[:MAX_ITEMS], *failed[-MAX_ITEMS:]}
    more = Counter(map(_counted_as, hidden)) + Counter(succeeded=sum(scope.counts.values()) - len(lines))
    top = nest(scope.path, (line for line in lines if line not in hidden))
    yield from _nursery_rows(top.members[:1], depth)  # the function
    if more:
        yield Row(depth, None, tuple(more.items()))
    yield from _nursery_rows(top.members[1:], depth)


def _nursery_rows(members: Sequence[Line | Nursery[Line]], depth: int) -> Iterator[Row]:
    for member in members:
        if isinstance(member, Nursery):
            yield Row(depth, None, heading=f"{NURSERY} at {member.line}")
            yield from _nursery_rows(member.members, depth + 1)
        else:
            yield Row(depth, member)


def _counted_as(line: Line) -> str:
    """Return the status to count. The steps of an interrupted run are still stored as `running`."""
    return INTERRUPTED if line.status in ACTIVE and line.reason == INTERRUPTED else line.status


if TYPE_CHECKING:
    from graft.api.inspection import RunAssessment
    from graft.api.runs import EventView, RunView, StepProgress

RENDERED_FIELDS: Final = OMITTED | {
    *("run_id", "name", "status", "paused", "reason", "waiting", "started_at", "ended_at"),
    *("params", "error", "error_type", "outputs", "hooks", "state", "added", "started_by", "unread_signals"),
    *("tolerated", "error_line", "contested_signal", "starter", "awaited_run", "is_parked", "notices", "has_notices"),
    "is_queued",
    "failure_warning",
    "file_warnings",
    "condition_warnings",
    "stays",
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
    if view.starter:
        by += f" from run {view.starter}"
    yield [("  " + ", ".join([f"started {formatting.timestamp(view.started_at)}{by}", *extra_fields(view)]), "dim")]
    if (view.status in ("queued", "cancelled") and view.reason) or parse_reason(view.reason).skips_undos:
        yield [(f"  {display_reason(view.reason)}", "yellow")]
    for warning in view.warnings:
        yield [(f"  warning: {warning}", "yellow")]
    yield from _release_lines(view)
    for stay in view.stays:
        yield [(f"  {stay}", "dim")]
    for name, text in format_params(view.plan, view.params):
        yield [(f"  {name} = {text}", "dim")]
    if view.paused == MANUAL:
        yield [(f"  {display_reason(view.reason)}", "yellow")]
    if view.paused == STORE_FULL and view.waiting:
        yield [(f"  waiting for {display_reason(view.waiting)}", "yellow")]
    yield from app_advice_lines(view)


def _release_lines(view: RunView) -> Iterator[list[Span]]:
    """Name the steps that each release has called or executed, unless the run has only known its present one."""
    paths: dict[str, dict[str, None]] = {}
    for step in walk_steps(view.steps):
        for release in filter(None, (step.call.release if step.call else "", step.release)):
            paths.setdefault(release, {})[step.path] = None
    if paths.keys() - {view.release}:
        for release, names in paths.items():
            yield [(f"  on release {release}: {formatting.join_names(list(names))}", "dim")]


def build_board(view: RunView, updates: Sequence[StepProgress] = ()) -> Board:
    board = Board.of(view)
    for update in updates:
        board.set_progress(update)
    for error in fatal_errors(view):  # the full errors follow the tree
        board.abbreviate_error(error)
    return board


def end_lines(view: RunView, *, unicode: bool) -> Iterator[list[Span]]:
    """Render a run's errors, outputs, state and hooks."""
    report = styles.ErrorReport(view.steps)
    for error in fatal_errors(view):
        yield []
        yield from styles.error_lines(error, report)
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
    if view.plan.up_to:
        yield f"up to {', '.join(view.plan.up_to)}"
    if view.plan.targets:
        yield f"targets {', '.join(view.plan.targets)}"
    if view.upgrades:
        yield f"plan {short_hash(view.plan)}"
    if view.tolerated:
        yield f"{view.tolerated} tolerated failure{'s' * (view.tolerated != 1)}"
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
