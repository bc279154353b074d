"""The HTML report of a simulation: findings and their fixes, then advice and coverage.

The page is one file that loads nothing. Traces are collapsed, so that all findings can be read first.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final
from xml.etree.ElementTree import Element

from graft.cli.render.counterexamples import ReportedRun
from graft.cli.render.markup import add, add_prose, new_page, page_text
from graft.cli.render.page_style import STYLE
from graft.cli.render.simulation_summary import (
    Assessment,
    explored_faults,
    format_sizes,
    statistics_lines,
)
from graft.cli.render.terminal import Paint
from graft.cli.render.trace_diagram import SCRIPT, add_diagram
from graft.formatting import counted
from graft.sdk.files import replace_file
from graft.sdk.simulation import SweepSummary
from graft.sim.flow.advice import Advice
from graft.sim.flow.causes import cause_lines, suggest_fix
from graft.sim.flow.coverage import CoverageReport, Gap
from graft.sim.flow.invariants import Finding
from graft.sim.flow.traffic import Traffic
from graft.sim.flow.world import FlowResult

_TONES: Final = {"red": "danger", "yellow": "warning", "green": "success"}


def write_page(
    file: str, flow: str, members: Sequence[str], runs: Sequence[tuple[ReportedRun, Traffic]], assessment: Assessment
) -> None:
    page, body = new_page(f"graft sim {flow}", STYLE)
    main = add(body, "main")
    header = add(main, "header")
    add(header, "p", {"class": "muted mono"}, f"graft sim {flow}")
    add(header, "h1", {"data-tone": _TONES[assessment.color]}, assessment.verdict.capitalize())
    for run, traffic in runs:
        _add_run(main, members, run, traffic)
    if assessment.advice:
        _add_advice(_add_card(main, "Advice"), assessment.advice)
    scope = " in this run" if assessment.summary is None else ""
    if assessment.gaps:
        _add_gaps(_add_card(main, f"Not tested{scope}"), assessment.gaps)
    _add_coverage(_add_card(main, f"Coverage{scope}"), assessment.coverage)
    if assessment.summary is not None:
        _add_statistics(_add_card(main, "Runs"), assessment.summary)
    add(body, "script").text = SCRIPT
    replace_file(Path(file), page_text(page))


def _add_card(parent: Element, title: str) -> Element:
    card = add(parent, "section", {"class": "card"})
    add_prose(card, "h2", title)
    return card


def _add_badge(parent: Element, text: str, tone: str) -> None:
    add(parent, "span", {"class": "badge", "data-tone": tone}, text)


def _add_field(fields: Element, name: str) -> Element:
    add(fields, "dt", text=name)
    return add(fields, "dd")


def _add_run(parent: Element, members: Sequence[str], run: ReportedRun, traffic: Traffic) -> None:
    finding, result = run.finding, run.result
    card = _add_card(parent, finding.text if finding else f"all invariants held; final status: {result.status}")
    card.set("data-tone", "danger" if finding else "success")
    fields = add(card, "dl")
    if finding is not None:
        _add_explanation(fields, finding, result)
        add(_add_field(fields, "Frequency"), "p", text=run.frequency)
    elif result.error:
        add_prose(_add_field(fields, "Error"), "p", result.error)
    add(_add_field(fields, "Rerun"), "pre", {"class": "command"}, run.command)
    details = add(card, "details", {"class": "trace"} | ({} if finding else {"open": ""}))
    add(details, "summary", text=f"Trace ({counted(len(result.story), 'event')})")
    add_diagram(details, members, run, traffic)


def _add_explanation(fields: Element, finding: Finding, result: FlowResult) -> None:
    trace = result.story[: finding.line]
    if fix := suggest_fix(finding, trace):
        add_prose(_add_field(fields, "Fix"), "p", fix).set("class", "fix")
    if finding.values:
        add(_add_field(fields, "Values"), "pre", text="\n".join(f"{name} = {value}" for name, value in finding.values))
    if numbers := cause_lines(trace):
        events = add(_add_field(fields, "Key events"), "ol")
        for line in (trace[number] for number in numbers):
            event = add_prose(
                events, "li", f"member {line.who}: {line.text}" if line.who and "`" not in line.text else line.text
            )
            if line.fault:
                _add_badge(event, "injected", "warning")
            if line.detail:
                add_prose(event, "p", line.detail).set("class", "detail")


def _add_advice(card: Element, ranked: Sequence[Advice]) -> None:
    for advice in ranked:
        badge, tone = ("warning", "warning") if advice.is_warning else ("tip", "active")
        entry = _add_entry(card, badge, tone, advice.message)
        add_prose(entry, "p", advice.fix).set("class", "fix")
        if advice.location:
            add(entry, "pre", text=f"{advice.location}  {advice.source_line.strip()}")
        if advice.command:
            add(entry, "pre", {"class": "command"}, advice.command)


def _add_gaps(card: Element, gaps: Sequence[Gap]) -> None:
    for gap in gaps:
        entry = _add_entry(card, gap.kind, "warning", gap.text)
        if gap.hint:
            add_prose(entry, "p", gap.hint).set("class", "muted")


def _add_entry(card: Element, badge: str, tone: str, text: str) -> Element:
    row = add(card, "div", {"class": "entry"})
    _add_badge(row, badge, tone)
    entry = add(row, "div")
    add_prose(entry, "p", text)
    return entry


def _add_coverage(card: Element, coverage: CoverageReport) -> None:
    fields = add(card, "dl")
    groups = (("Ran", coverage.ran, "success"), ("Never ran", coverage.never_ran, "warning"))
    for title, steps, tone in (*groups, ("Real code", coverage.real, "active")):
        field = add(_add_field(fields, title), "div", {"class": "badges"}, "" if steps else "none")
        for step in steps:
            _add_badge(field, step, tone)
    if coverage.conditions:
        field = _add_field(fields, "Conditions")
        for condition in coverage.conditions:
            row = add_prose(field, "p", f"`{condition.step}` {condition.keyword} `{condition.expression}`")
            match condition.outcomes:
                case ():
                    _add_badge(row, "never evaluated", "warning")
                case (outcome,):
                    _add_badge(row, f"always {str(outcome).lower()}", "warning")
                case _:
                    _add_badge(row, "both ways", "success")
    if coverage.map_sizes:
        field = _add_field(fields, "Map sizes")
        for step, sizes in coverage.map_sizes.items():
            add_prose(field, "p", f"`{step}` {format_sizes(sizes)}")


def _add_statistics(card: Element, summary: SweepSummary) -> None:
    lines = add(card, "div", {"class": "lines muted"})
    for line in statistics_lines(summary, Paint(on=False)):
        add(lines, "p", text=line)
    if summary.sweep.explored:
        add(lines, "p", text=f"tried: {explored_faults(summary.sweep)}")
