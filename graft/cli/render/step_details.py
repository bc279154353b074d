"""Rendering of a single step for `graft show RUN STEP`."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from shlex import quote
from typing import Any

from graft import formatting
from graft.api.json_records import log_record, step_record
from graft.api.runs import RunView, StepResult, StepView
from graft.api.timestamps import iso
from graft.cli.render import styles
from graft.cli.render.styles import Span
from graft.engine.driver.state.reason_formatting import display_reason
from graft.plan.actions import KIND_NAMES
from graft.plan.tags import displayed
from graft.statuses import PEER, STATUSES
from graft.use_cases.explanations.failures import error_title
from graft.use_cases.explanations.step_details import AttemptView, StepDetails

VALUE_LINES = 40
ITEMS = 50


def detail_record(detail: StepDetails, *, stale: bool = False) -> dict[str, Any]:
    """Return the record for `graft show RUN STEP --json`."""
    result = detail.result
    return step_record(detail.view, detail.step, detail.progress, stale=stale) | {
        "inputs": {} if result is None else result.inputs.values,
        "unknown_inputs": {} if result is None else result.inputs.unknown,
        "result": _value(result),
        "attempts": [
            {
                "attempt": entry.number,
                "started_at": iso(entry.started_at),
                "ended_at": iso(entry.ended_at),
                "outcome": entry.outcome or None,
                "member": entry.member or None,
                "reason": entry.reason,
            }
            for entry in detail.attempts
        ],
        "inside": [
            {"path": entry.path, "item": entry.item or None, "status": entry.status} for entry in detail.step.children
        ],
        "log": [log_record(detail.view.run_id, line, stale=stale) for line in detail.log],
    }


def _value(result: StepResult | None) -> Any:
    return None if result is None or result.out is None else displayed(json.loads(result.out))


def step_lines(detail: StepDetails, *, flags: str, unicode: bool) -> Iterator[list[Span]]:
    """Render a step. `flags` are the location flags to append to suggested commands."""
    yield from _head(detail.view, detail.step, unicode=unicode)
    if detail.progress is not None:
        progress = detail.progress
        yield [(f"  {progress.text or 'heartbeat'}", "cyan"), (f"  {formatting.timestamp(progress.at)}", "dim")]
    result = detail.result
    if result is not None and (result.inputs.values or result.inputs.unknown):
        yield from _section("inputs")
        for name, value in result.inputs.values.items():
            yield from _named(name, value)
        for name, reason in result.inputs.unknown.items():
            yield [(f"  {name}  ", ""), (f"unknown: {reason}", "yellow")]
    if detail.attempts:
        yield from _section("attempts")
        for attempt in detail.attempts:
            if attempt.restart:
                yield [(f"  {display_reason(attempt.restart)}", "dim")]
            yield _attempt(attempt)
    if detail.step.children or detail.step.left_out:
        yield from _section("steps")
        yield from _inside(detail.step.children, detail.step.left_out, unicode=unicode)
    if result is not None and result.out is not None:
        yield from _section("result")
        yield from _text(formatting.pretty_json(_value(result)))
    if detail.step.error is not None:
        yield from _section("error")
        yield from ([("  ", ""), *line] for line in styles.error_lines(detail.step.error, named=False))
    if detail.log:
        yield from _section("log")
        yield from ([("  " + line.text, "")] for line in detail.log)
        yield [
            (f"  graft logs {detail.view.run_id} {quote(detail.step.path)}{flags}", "dim"),
            ("  shows the full log", "dim"),
        ]


def _head(view: RunView, step: StepView, *, unicode: bool) -> Iterator[list[Span]]:
    condition = view.label_of(step)
    appearance = styles.display_status(condition)
    spans: list[Span] = [
        (styles.symbol(appearance, unicode=unicode) + " ", styles.style(appearance)),
        (step.path, "bold"),
        (f" {step.item}" if step.item else "", "bold"),
        (f" {formatting.status_label(condition)}", styles.style(appearance)),
    ]
    if (took_ms := view.step_ms(step)) is not None:
        spans.append((f" in {formatting.duration(took_ms)}", ""))
    if where := styles.member_suffix(step.member):
        spans.append((f" {where}", ""))
    if step.release:
        spans.append((f", release {step.release}", ""))
    yield [*spans, (f"  {KIND_NAMES.get(step.kind, step.kind)}", "dim")]
    if step.call is not None and step.call.line:
        caller = f" by release {step.call.release}" if step.call.release not in ("", step.release) else ""
        yield [(f"  called at {step.call.line}{caller}", "dim")]
    if step.other_run and not step.awaits_run:
        yield [(f"  {PEER}{step.other_run}", "")]
    if step.reason:
        yield [("  " + display_reason(step.reason), "")]
    if step.due_at is not None:
        yield [(f"  until {formatting.timestamp(step.due_at)}", "yellow")]


def _section(name: str) -> Iterator[list[Span]]:
    yield []
    yield [(name, "bold")]


def _named(name: str, value: Any) -> Iterator[list[Span]]:
    text = value if isinstance(value, str) and "\n" in value else formatting.pretty_json(value)
    if "\n" not in text:
        yield [(f"  {name}  ", ""), (text, "dim")]
        return
    yield [(f"  {name}", "")]
    yield from ([("  ", ""), *line] for line in _text(text))


def _text(text: str) -> Iterator[list[Span]]:
    lines = text.rstrip("\n").split("\n")
    for line in lines[:VALUE_LINES]:
        yield [("  " + line, "dim")]
    if len(lines) > VALUE_LINES:
        yield [(f"  … {len(lines) - VALUE_LINES} more lines; use --json to see all", "yellow")]


def _attempt(attempt: AttemptView) -> list[Span]:
    took = "" if attempt.ended_at is None else f" after {formatting.duration(attempt.ended_at - attempt.started_at)}"
    outcome = attempt.outcome or "running"
    where = styles.member_suffix(attempt.member)
    return [
        (f"  {attempt.number}  {formatting.timestamp(attempt.started_at)}  ", "dim"),
        (formatting.status_label(outcome), styles.style(outcome)),
        (took, ""),
        (f" {where}" if where else "", "dim"),
        (f": {display_reason(attempt.reason)}" if attempt.reason else "", ""),
    ]


def _inside(children: Sequence[StepView], left_out: int, *, unicode: bool) -> Iterator[list[Span]]:
    order = {status: at for at, status in enumerate(STATUSES)}
    shown = children if len(children) <= ITEMS else sorted(children, key=lambda step: order.get(step.status, 99))
    for child in shown[:ITEMS]:
        reason = child.reason or (error_title(child.error) if child.error is not None else "")
        yield [
            (f"  {styles.symbol(child.status, unicode=unicode)} ", styles.style(child.status)),
            (f"{child.path} {child.item}".rstrip(), ""),
            (f"  {formatting.status_label(child.status)}", styles.style(child.status)),
            (f": {display_reason(reason)}" if reason else "", ""),
        ]
    if len(children) > ITEMS:
        yield [("  … ", "dim"), (f"{len(children) - ITEMS} more", "dim")]
    if left_out:
        yield [("  … ", "dim"), *styles.status_counts([("succeeded", left_out)])]
