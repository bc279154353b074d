"""Rendering of run and step explanations."""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from typing import Final

from graft import formatting
from graft.api.runs import RunView, StepView
from graft.cli.render import styles
from graft.cli.render.styles import Span
from graft.engine.driver.state.reason_formatting import display_reason
from graft.statuses import FINAL, MANUAL
from graft.use_cases.explanations.causes import Cause
from graft.use_cases.explanations.explanation import RunExplanation, StepExplanation, unfinished_ms
from graft.use_cases.explanations.failures import error_title, failure_reason
from graft.use_cases.explanations.time_spent import ACTIVITIES

MAX_STEPS: Final = 50
MAX_LINKS: Final = 12
MAX_WIDTH: Final = 60  # of the path column
QUIET: Final = frozenset({"ran", "between", "ended"})  # activities that do not count as waiting
NOTABLE_CAUSES: Final = frozenset({"retry", "lost", "answer", "undone", "flow"})  # reported even for successful steps


def _run_lines(view: RunView) -> Iterator[list[Span]]:
    yield [
        (view.run_id, "bold"),
        (" ", ""),
        (formatting.status_phrase(view.label), styles.style(styles.display_status(view.label))),
    ]
    is_redundant = view.paused == MANUAL or view.waiting is not None  # the lines below already say so
    held = view.paused and not is_redundant and f"paused: {view.paused}"
    for text in (view.reason, held, view.waiting and f"waiting for {view.waiting}"):
        if text:
            yield [(f"  {display_reason(text)}", "")]
    for notice in view.notices:
        yield [(f"  {notice}", "yellow")]


def _state(view: RunView, step: StepView, link: str = " ", *, with_output: bool = True) -> list[Span]:
    reason, condition = failure_reason(step, with_output=with_output), view.label_of(step)
    return [
        (step.path, "bold"),
        (link, ""),
        (formatting.status_phrase(condition), styles.style(styles.display_status(condition))),
        (f": {display_reason(reason)}" if reason else "", ""),
        (f"  at {step.call.line}" if step.call is not None and step.call.line else "", "dim"),
        (
            "  " + styles.member_suffix(step.member) if styles.member_suffix(step.member) not in ("", reason) else "",
            "dim",
        ),
    ]


def _need(needed: StepView, verb: str) -> list[Span]:
    reason = failure_reason(needed)
    return [
        (f"  {verb} ", "dim"),
        (needed.path.rpartition("/")[2], ""),
        (", which ", ""),
        (formatting.status_phrase(needed.status), styles.style(needed.status)),
        (f": {display_reason(reason)}" if reason and needed.status != "succeeded" else "", ""),
    ]


def _cause(cause: Cause) -> list[Span]:
    at = f"  {formatting.timestamp(cause.at)}" if cause.at is not None else ""
    until = f", until {formatting.timestamp(cause.until)}" if cause.until is not None else ""
    return [(f"  {display_reason(cause.terminal_text or cause.text)}{until}", ""), (at, "dim")]


def run_explanation_lines(report: RunExplanation) -> Iterator[list[Span]]:
    yield from _run_lines(report.tree.view)
    yield from _step_lines(report)
    if unfinished_ms(report.total()):
        yield from _path_lines(report)
        yield []
        yield [("Where the time went:", "bold")]
        total = report.total()
        for kind, ms in sorted(total.items(), key=lambda pair: -pair[1]):
            if ms and kind != "ended":
                share = f"{100 * ms / unfinished_ms(total):.0f}%"
                yield [(f"  {formatting.duration(ms):>7}  {share:>4}  ", ""), (ACTIVITIES[kind], "")]


def _step_lines(report: RunExplanation) -> Iterator[list[Span]]:
    """Render the notable steps. A cause shared by several steps is shown once."""
    shown, reported = 0, set[str]()
    for step, causes in report.causes:
        if not _is_notable(report, step, causes):
            continue
        shown += 1
        if shown > MAX_STEPS:
            continue
        yield _state(report.tree.view, step)
        for needed in report.tree.needs(step) if step.status == "skipped" else ():
            if needed.status != "succeeded":
                yield [("  it needs ", "dim"), *_state(report.tree.view, needed, link=", which ")]
        for cause in causes:
            if cause.code not in ("need", "paused") and cause.text not in reported and cause.text != step.reason:
                reported.update(() if cause.code in NOTABLE_CAUSES else (cause.text,))  # these are specific to one step
                yield _cause(cause)
    if shown > MAX_STEPS:
        yield [(f"… {shown - MAX_STEPS} more steps; use --json to see all", "dim")]


def _is_notable(report: RunExplanation, step: StepView, causes: Sequence[Cause]) -> bool:
    """Return whether to list a step. Scopes are represented by their children unless undone as a whole."""
    undo = report.tree.undos.get(step.path)
    if step.children and (undo is None or undo.children):
        return False
    return step.status not in ("succeeded", "pending") or any(
        cause.code in NOTABLE_CAUSES or cause.code == "host" for cause in causes
    )


def _path_lines(report: RunExplanation) -> Iterator[list[Span]]:
    pairs = zip(report.path, report.spent, strict=True)
    links = [(link, spent) for link, spent in pairs if link.path and not link.is_between]
    verb = "It took" if report.tree.view.status in FINAL else "So far it has taken"
    steps = " Critical path:" if links else ""
    stopped_ms = unfinished_ms(report.total()) - report.took_ms
    stopped = f", plus {formatting.duration(stopped_ms)} queued, paused or interrupted" if stopped_ms > 0 else ""
    yield []
    yield [(f"{verb} {formatting.duration(report.took_ms)}{stopped}.{steps}", "bold")]
    shown = heapq.nlargest(MAX_LINKS, links, key=lambda pair: unfinished_ms(pair[1]))
    widest = min(MAX_WIDTH, max((len(link.path) for link, _ in shown), default=0))
    for link, spent in sorted(shown, key=lambda pair: pair[0].since):
        waits = [f"{formatting.duration(ms)} {ACTIVITIES[kind]}" for kind, ms in spent.items() if kind not in QUIET]
        took = f"  {link.path.ljust(widest)}  {formatting.duration(unfinished_ms(spent)):>7}"
        yield [(took, ""), (f"  {', '.join(waits)}" if waits else "", "dim")]
    if len(links) > len(shown):
        yield [(f"  … {len(links) - len(shown)} shorter steps; use --json to see all", "dim")]


def step_explanation_lines(report: StepExplanation) -> Iterator[list[Span]]:
    """Render a step's state, causes, dependencies and history."""
    step = report.step
    yield _state(report.tree.view, step, with_output=False)  # the whole error follows
    for cause in report.causes:
        if not (cause.code == "need" and cause.steps) and cause.text != step.reason:  # dependencies are listed below
            yield _cause(cause)
    for needed in report.tree.needs(step):
        yield _need(needed, "needs" if step.call is None else "follows")
    yield from map(_cause, report.upstream)
    if step.rounds is not None:
        yield from _loop_lines(report)
    if step.error is not None:
        lines = list(styles.error_lines(step.error, named=False))
        is_redundant = error_title(step.error) == step.reason
        yield from ([("  ", ""), *line] for line in lines[is_redundant:])
    for event in report.events:
        attempt = f" (attempt {event.attempt})" if event.attempt > 1 else ""
        reason = f": {display_reason(event.reason)}" if event.reason else ""
        yield [
            (f"  {formatting.timestamp(event.at)}  ", "dim"),
            (formatting.status_label(event.what) + attempt + reason, ""),
        ]


def _loop_lines(report: StepExplanation) -> Iterator[list[Span]]:
    """Render a loop's condition and the time of its next iteration."""
    from graft.expressions import render

    node = report.tree.node(report.step)
    assert node is not None, f"{report.step.path} has a node"
    assert node.repeat is not None, f"{report.step.path} is a loop"
    yield [("  iterations ", "dim"), (f"{report.step.rounds}, until {render(node.repeat.until)}", "")]
    last = report.step.children[-1] if report.step.children else None
    if last is not None and last.due_at is not None and last.status == "waiting":
        yield [("  next iteration at ", "dim"), (formatting.timestamp(last.due_at), "")]
