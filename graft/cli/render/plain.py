"""Line-oriented progress output for CI, files and pipes::

    0.00s  fulfil-3f2a  running
    0.01s  fetch        running
    0.84s  fetch        succeeded in 0.8s
    1.10s  charge       backing off after attempt 1: http.503

Map items and loop iterations are reported only when they finish, and not if skipped. A wide map reports every 10% of
its progress and each unsuccessful item. The deadlines of async flows are reported only when they
expire. `verbose` shows every change.
"""

from __future__ import annotations

from collections.abc import Callable

from graft import formatting
from graft.api.runs import WIDE_MAP, EventView, Idle, StepProgress, work_ms
from graft.cli.render import styles
from graft.cli.render.board import Board, Line, label_of
from graft.cli.render.styles import Span
from graft.engine.driver.state.reason_formatting import display_reason
from graft.reasons import parse_reason
from graft.statuses import BETWEEN_ITERATIONS, CANCELLED_BY_FLOW, EXPIRED, FINAL, NOTHING_TO_UNDO, RESTARTED
from graft.use_cases.explanations.outline import has_async_flow

SELF_EXPLANATORY = frozenset({("cancelled", CANCELLED_BY_FLOW), ("succeeded", RESTARTED), ("succeeded", EXPIRED)})
QUIET = frozenset({"pending", "ready", "queued"})
COLUMN, MAX_COLUMN = 24, 40  # initial and maximum width of the name column
CALL_COLUMN = 16  # its least width for an async flow, whose steps are not known yet


class PlainLines:
    """A formatter of events as lines, with times relative to `origin_ms`."""

    def __init__(
        self, board: Board, run_id: str, origin_ms: int, write: Callable[[list[Span]], None], *, verbose: bool = False
    ) -> None:
        self._board = board
        self._run_id = run_id
        self._origin_ms = origin_ms
        self._write = write
        self._verbose = verbose
        self._tenths: dict[str, int] = {}  # the last decile reported for each wide map
        names = [node.name + "[0]" * len(node.layers) for node in board.plan.root.nodes[:200]]
        widest = max(map(len, [run_id, *names]))
        self._column = min(COLUMN, max(widest, CALL_COLUMN) if has_async_flow(board.plan) else widest)

    def event(self, event: EventView, line: Line) -> None:
        parent = line.parent
        if event.what == "succeeded" and not self._verbose and parent is not None and (parent.total or 0) > WIDE_MAP:
            return self._report_decile(event.at, parent)
        spans = render_event(event, line, self._board.idle, verbose=self._verbose)
        if spans is None:
            return
        self._write_line(event.at, event.path or self._run_id, spans)

    def _report_decile(self, at: int, wide: Line) -> None:
        assert wide.total, "a map is wide once its items are known"
        tenth = 10 * wide.finished_children // wide.total
        if self._tenths.get(wide.path, 0) < tenth < 10:
            self._tenths[wide.path] = tenth
            count = label_of(wide).removeprefix(wide.label)
            self._write_line(at, wide.path, [("running", styles.style("running")), (f":{count}", "")])

    def progress(self, update: StepProgress) -> None:
        if self._verbose:
            self._write_line(update.at, update.path, [("running", styles.style("running")), (f": {update.text}", "")])

    def _write_line(self, at: int, name: str, spans: list[Span]) -> None:
        since = max(0, at - self._origin_ms) / 1000
        self._column = max(self._column, min(MAX_COLUMN, len(name)))
        columns: list[Span] = [(f"{since:8.2f}s  ", "dim"), (name.ljust(self._column), ""), ("  ", ""), *spans]
        self._write(columns)


def render_event(event: EventView, line: Line, idle: Idle = (), *, verbose: bool = False) -> list[Span] | None:
    """Render an event, or return None if it is not shown."""
    what = event.what
    if event.path == "" and what in FINAL:  # shown in the summary
        return None
    if event.path == "" and parse_reason(event.reason).kind == "warning":
        return [(event.reason, "yellow")]
    if not verbose and _is_minor(event, line):
        return None
    spans: list[Span] = [(formatting.status_label(what), styles.style(what))]
    if (what, event.reason) in SELF_EXPLANATORY:
        return [(event.reason, styles.style("cancelled"))]
    if what in FINAL and what != "skipped" and line.started_at is not None:
        spans.append((f" in {formatting.duration(work_ms(line.started_at, event.at, what, idle))}", "dim"))
    if what == "backing_off" and event.attempt:
        spans.append((f" after attempt {event.attempt}", "dim"))
    elif event.attempt > 1 and what in FINAL and event.path:
        spans.append((f" (attempt {event.attempt})", "dim"))
    # The summary shows the warnings of steps, but it does not read the items of a wide map.
    if event.reason and ("[" in event.path or parse_reason(event.reason).kind != "warning"):
        spans.append((f": {display_reason(event.reason)}", ""))
    return spans


def _is_minor(event: EventView, line: Line) -> bool:
    if parse_reason(event.reason).kind == "awaiting" or (line.is_deadline and event.what != "succeeded"):
        return True
    if (event.what in QUIET and not event.reason) or event.reason == BETWEEN_ITERATIONS:
        return True
    if event.reason == NOTHING_TO_UNDO and line.node is None:  # a called flow, which might have had something
        return True
    in_map = "[" in event.path
    return (event.what == "running" and (in_map or event.attempt > 1)) or (event.what == "skipped" and in_map)
