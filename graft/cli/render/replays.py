"""The output of `graft replay`: the trace and its differences from the recording."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from attrs import asdict

from graft import formatting
from graft.api.json_records import run_record, step_records
from graft.api.runs import EventView, RunView
from graft.cli.render import styles
from graft.cli.render.styles import Span
from graft.engine.driver.state.reason_formatting import display_reason
from graft.plan.tags import displayed
from graft.plan.undo_blocks import undone_path
from graft.service.maintenance.log_replay import LogReplay
from graft.sim.flow.replay import ReplayedRun
from graft.statuses import FINAL
from graft.use_cases.simulation.replay_diff import DIFFERENT_RESULT, Comparison, Difference, collapse_items

MAX_STEPS: Final = 40  # longer traces are abbreviated
LABELS: Final = {DIFFERENT_RESULT: "different result", "does not end": "does not finish"}
"""Display names for the kinds of difference whose JSON key is unclear."""
MAX_PATH: Final = 32
TRACED_EVENTS: Final = frozenset({*FINAL, "waiting", "backing_off", "uncertain"})
"""The events that appear in a trace."""


def trace_lines(replay: ReplayedRun, *, unicode: bool, full_trace: bool) -> Iterator[list[Span]]:
    """Render step outcomes in order. Long traces omit successful and skipped items unless `full_trace` is set."""
    events = [event for event in replay.events if event.path and event.what in TRACED_EVENTS]
    hidden = 0
    if len(events) > MAX_STEPS and not full_trace:
        shown = [event for event in events if "[" not in event.path or event.what not in ("succeeded", "skipped")]
        hidden, events = len(events) - len(shown), shown
    column = min(MAX_PATH, max((len(event.path) for event in events), default=0))
    for event in events:
        yield _line(event, replay, column, unicode=unicode)
    if hidden:
        yield [(f"{'':12}and {hidden} successful or skipped items; use --trace to show them", "dim")]


def _line(event: EventView, replay: ReplayedRun, column: int, *, unicode: bool) -> list[Span]:
    since = f"{(event.at - replay.view.started_at) / 1000:.2f}s"
    mark = (styles.symbol(event.what, unicode=unicode), styles.style(event.what))
    head: list[Span] = [(f"{since:>10}  ", "dim"), mark, (f" {event.path.ljust(column)}  ", "")]
    if event.what == "succeeded":
        result = displayed(replay.results.get(event.path))
        return head if result is None else [*head, (formatting.format_value(result), "dim")]
    reason = f": {display_reason(event.reason)}" if event.reason else ""
    return [*head, (f"{formatting.status_label(event.what)}{reason}", styles.style(event.what))]


def describe_outcome(view: RunView) -> str:
    """Describe a run's outcome, as in `succeeded after 2.1s`."""
    took = "" if view.ended_at is None else f" after {formatting.duration(view.took_ms(view.ended_at))}"
    reason = view.reason or view.waiting
    return f"{formatting.status_label(view.label)}{took}{f': {display_reason(reason)}' if reason else ''}"


def difference_lines(differences: Sequence[Difference]) -> Iterator[list[Span]]:
    widest = max((len(_label(difference)) for difference in differences), default=0)
    for difference in differences:
        yield [(f"  {_label(difference).ljust(widest)}  ", "bold"), (formatting.join_names(difference.steps), "")]


def describe_assumptions(replay: ReplayedRun, unedited_differences: Sequence[Difference]) -> Iterator[str]:
    """Describe the assumptions that the replay made."""
    if unedited_differences:
        summary = "; ".join(
            f"{_label(difference)}: {formatting.join_names(difference.steps)}" for difference in unedited_differences
        )
        yield f"the replay differs from the recording even without the edit ({summary})"
    if replay.reused:
        yield (
            f"inputs changed, recorded outcomes assumed: {formatting.join_names(list(collapse_items(replay.reused)))}"
            if len(replay.reused) > 1
            else f"the inputs of {replay.reused[0]} changed; its recorded outcome is assumed"
        )
    if mocked := [path for path in replay.mocked if undone_path(path) is None]:
        yield f"mocked because no outcome was recorded: {formatting.join_names(list(collapse_items(mocked)))}"


def log_line(log: LogReplay) -> str:
    """Describe the result of reapplying the Raft log."""
    if log.purged:
        return f"replayed from the run's history: the first {log.purged} log entries have been purged"
    if log.differs_at:
        return f"log entry {log.differs_at} produced a different result than recorded: please report this bug"
    return f"the log matches: {log.applied} entries ({log.of_run} for this run) produce the state {log.state_hash:016x}"


def replay_records(compared: Comparison) -> Iterator[dict[str, Any]]:
    """Yield JSON records for the comparison, the run and each step."""
    replay, log = compared.replay, compared.log
    yield {
        "type": "replay",
        "run": compared.recorded.run_id,
        "edits": list(map(str, compared.edits)),
        "status": replay.view.status,
        "recorded_status": compared.recorded.status,
        "differences": {difference.kind: list(difference.steps) for difference in compared.differences},
        "differences_without_edits": {
            difference.kind: list(difference.steps) for difference in compared.unedited_differences
        },
        "given_something_else": list(replay.reused),
        "pretended": list(replay.mocked),
        "log": None if log is None else _log_record(log),
    }
    yield run_record(replay.view)
    for record in step_records(replay.view):
        yield record | {"result": displayed(replay.results.get(record["path"]))}


def _log_record(log: LogReplay) -> dict[str, Any]:
    return asdict(log) | {"state_hash": None if log.purged else f"{log.state_hash:016x}"}


def _label(difference: Difference) -> str:
    return LABELS.get(difference.kind, difference.kind)
