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
from graft.cli.render.simulation_summary import (
    Assessment,
    explored_faults,
    format_sizes,
    observation_lines,
    statistics_lines,
)
from graft.cli.render.terminal import Paint
from graft.cli.render.trace_diagram import SCRIPT, add_diagram
from graft.formatting import counted
from graft.sim.flow.advice import Advice
from graft.sim.flow.counterexamples import cause_lines, suggest_fix
from graft.sim.flow.coverage import CoverageReport, Gap
from graft.sim.flow.invariants import Finding
from graft.sim.flow.traffic import Traffic
from graft.sim.flow.world import FlowResult
from graft.use_cases.files import replace_file
from graft.use_cases.simulation.driver import SweepSummary

TOKENS: Final = """
:root {
  color-scheme: light dark;
  --bg: light-dark(#fafafb, #0d0e11);
  --surface: light-dark(#fff, #15161a);
  --surface-2: light-dark(#f5f5f7, #1b1c22);
  --hover: light-dark(#eeeef2, #23252c);
  --border: light-dark(#e6e6eb, #26282f);
  --border-strong: light-dark(#cfd0d8, #3b3e48);
  --text: light-dark(#18191f, #ececf1);
  --muted: light-dark(#5f6270, #9b9fad);
  --accent: light-dark(#4c49cc, #a5a6ff);
  --accent-solid: #5553d6;
  --accent-soft: light-dark(#eeeefd, #222246);
  --danger: light-dark(#bb2430, #ff8b90);
  --shadow: 0 1px 2px #0000000a;
  --radius: 6px;
  --radius-large: 10px;
  --font: Inter, system-ui, sans-serif;
  --mono: "JetBrains Mono", ui-monospace, monospace;
}
[data-tone="success"] {
  --tone: light-dark(#11713f, #5fd497);
  --tone-solid: light-dark(#3cb878, #2f9e68);
  --tone-soft: light-dark(#e6f6ed, #12291f);
}
[data-tone="danger"] {
  --tone: var(--danger);
  --tone-solid: #e5484d;
  --tone-soft: light-dark(#fdeded, #34181c);
}
[data-tone="active"] {
  --tone: light-dark(#175bc4, #7db6ff);
  --tone-solid: #3b86f0;
  --tone-soft: light-dark(#e8f1fe, #14243d);
}
[data-tone="warning"] {
  --tone: light-dark(#8a5300, #f3c05e);
  --tone-solid: #e9a326;
  --tone-soft: light-dark(#fdf3dc, #2e2411);
}
"""
"""A copy of the web UI's design tokens, whose source is not in the wheel. A test checks that they agree."""

_PAGE: Final = """
* { box-sizing: border-box }
body, h1, h2, p, pre, dl, dd, ol { margin: 0 }
body { background: var(--bg); color: var(--text); font: 13.5px/1.5 var(--font) }
main { display: flex; flex-direction: column; gap: 16px; max-width: 1080px; margin: 0 auto; padding: 28px 16px 64px }
h1, h2, p, li, pre, .badge { white-space: pre-wrap; overflow-wrap: anywhere }
h1 { font-size: 21px; font-weight: 620; letter-spacing: -0.02em }
h1::before { content: ""; display: inline-block; width: 10px; height: 10px; margin: 0 10px 2px 0; border-radius: 50%;
  background: var(--tone-solid) }
h2 { padding: 12px 16px; font-size: inherit; font-weight: 600 }
code, pre, .mono { font: 12px/20px var(--mono); font-variant-ligatures: none }
code { padding: 1px 4px; border-radius: 4px; background: #8881; font-size: 0.9em; font-weight: inherit }
pre, .fix { padding: 6px 10px; border-radius: var(--radius); background: var(--surface-2) }
.fix { background: var(--accent-soft) }
.command { user-select: all }
.muted, dt, th { color: var(--muted); font-weight: 400 }
.detail { margin: 0 0 4px; color: var(--danger) }
.card { border: 1px solid var(--border); border-radius: var(--radius-large); background: var(--surface);
  box-shadow: var(--shadow); overflow: clip }
.card > * + * { border-top: 1px solid var(--border) }
.card[data-tone] > h2 { background: var(--tone-soft); color: var(--tone); font-size: 15px }
dl, .entry, .lines, summary { padding: 12px 16px }
dl, .entry { display: grid; grid-template-columns: 88px minmax(0, 1fr); gap: 10px 16px; align-items: baseline }
ol { padding-left: 20px }
li + li, p + p, p + pre, pre + pre { margin-top: 4px }
.badges { display: flex; flex-wrap: wrap; gap: 4px }
.badge { display: inline-block; justify-self: start; padding: 1px 8px; border-radius: 11px;
  background: var(--tone-soft); color: var(--tone); font: 520 12px/20px var(--font) }
li > .badge, p > .badge { margin-left: 8px }
summary { color: var(--accent); cursor: pointer }
input { accent-color: var(--accent-solid); color: inherit; font: inherit }
[type=search] { padding: 4px 10px; border: 1px solid var(--border-strong); border-radius: var(--radius);
  background: var(--surface) }
:focus-visible { outline: 2px solid var(--accent); outline-offset: -2px }
@media (max-width: 600px) { dl, .entry { grid-template-columns: minmax(0, 1fr); gap: 6px } }
"""

_DIAGRAM: Final = """
.trace { --zoom: 1 }
.controls { display: flex; flex-wrap: wrap; align-items: center; gap: 6px 16px; padding: 0 16px 8px }
.controls > span { width: 108px }
label { display: flex; align-items: center; gap: 5px }
label[class] { text-decoration: underline 2px var(--color); text-underline-offset: 5px }
.scroll { overflow-x: auto }
.story { position: relative; min-width: 720px }
table { width: 100%; border-collapse: collapse }
th { padding: 6px 0.7em; background: var(--surface-2); text-align: left }
th:last-child { width: 100% }
td { height: calc(1.6em + var(--gap) * var(--zoom) * 0.1em); padding: 0 0.7em; vertical-align: top }
tbody tr:hover { background: var(--hover) }
.time { padding-left: 16px; color: var(--muted); font-variant-numeric: tabular-nums; text-align: right }
.lane { position: relative; box-sizing: content-box }
td.lane::before { content: ""; position: absolute; inset: 0 auto 0 1em; border-left: 1px solid var(--border-strong) }
.trace:has([name=elections]:checked) td.leads::before { margin-left: -1px; border-left: 3px solid var(--accent) }
.lane i { position: absolute; top: 0; bottom: 0; left: calc(0.7em + var(--slot) * 0.9em); width: 0.6em;
  background: var(--tone-solid); opacity: 0.7 }
.lane i.first { top: 0.75em; border-radius: 0.3em 0.3em 0 0 }
.lane i.last { bottom: auto; height: 0.75em; border-radius: 0 0 0.3em 0.3em }
.lane b { position: absolute; top: 0; left: 1em; z-index: 1; transform: translateX(-50%) }
tr[data-tone] { background: var(--tone-soft); color: var(--tone) }
.later { color: var(--muted) }
.found strong { display: block; font-weight: 600 }
aside { position: fixed; right: 16px; bottom: 16px; z-index: 3; max-width: 30em; padding: 8px 12px;
  border: 1px solid var(--border-strong); border-radius: var(--radius); background: var(--surface);
  pointer-events: none }
aside:empty { display: none }
svg { position: absolute; inset: 0; width: 100%; height: 100%; pointer-events: none }
path { fill: none; stroke: var(--color) }
path.leases { stroke-width: 2 }
path.lost { stroke: var(--danger) }
.leases { --color: #3cb878 } .elections { --color: var(--accent) } .log { --color: #3b86f0 }
.requests { --color: #e9a326 } .life { --color: var(--muted) }
"""

STYLE: Final = TOKENS + _PAGE + _DIAGRAM


_TONES: Final = {"red": "danger", "yellow": "warning", "green": "success"}


def write_page(
    file: str, flow: str, members: Sequence[str], runs: Sequence[tuple[ReportedRun, Traffic]], assessment: Assessment
) -> None:
    page, body = new_page(f"graft sim {flow}", STYLE)
    main = add(body, "main")
    header = add(main, "header")
    add(header, "p", {"class": "muted mono"}, f"graft sim {flow}")
    add(header, "h1", {"data-tone": _TONES[assessment.color]}, assessment.verdict.capitalize())
    if assessment.exposure:
        add(_add_card(main, "Real data was exposed"), "p", text=f"In this simulation, {assessment.exposure}.")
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
    if fix := suggest_fix(finding, result):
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
    for note in coverage.notes:
        add_prose(card, "p", note)


def _add_statistics(card: Element, summary: SweepSummary) -> None:
    lines = add(card, "div", {"class": "lines muted"})
    for line in (*statistics_lines(summary, Paint(on=False)), *observation_lines(summary)):
        add(lines, "p", text=line)
    if summary.sweep.explored:
        add(lines, "p", text=f"tried: {explored_faults(summary.sweep)}")
