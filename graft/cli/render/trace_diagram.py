"""A simulation trace as an HTML sequence diagram, with one lane per member and time running downwards.

A trace is a table rather than an image, so that it can be searched, selected and filtered without leaving gaps. A
script overlays messages and leases once the row positions are known.
"""

from __future__ import annotations

from collections.abc import Sequence
from heapq import nsmallest
from itertools import count, pairwise
from typing import Final
from xml.etree.ElementTree import Element

from attrs import define

from graft.cli.render.counterexamples import ReportedRun
from graft.cli.render.markup import add, add_prose
from graft.sim.flow.counterexamples import is_operator_action
from graft.sim.flow.faults import DOWN, SUSPENDED
from graft.sim.flow.traffic import HEARTBEAT, Traffic
from graft.sim.flow.world import TraceLine

KINDS: Final = {"fault": "faults", "step": "steps", "member": "members", "run": "run and operators"}
"""The row filters and their labels."""

OVERLAYS: Final = {
    "leases": "leases",
    "elections": "leader and elections",
    "log": "replication",
    "requests": "requests to the leader",
    HEARTBEAT: "heartbeats",
}
"""The overlay filters and their labels. All are off at first."""

MAX_MESSAGES: Final = 5_000
"""The limit per trace. A run that never finishes sends too many messages for a browser to draw."""

_TONES: Final = {DOWN: "danger", SUSPENDED: "warning"}

SCRIPT: Final = """
const time = text => parseInt(text, 16), entries = text => text.split(",").filter(Boolean).map(each => each.split(" "));
function show(trace) {
  if (!trace.open) return;
  const names = [...trace.querySelectorAll(":checked")].map(box => box.name);
  const text = trace.querySelector("[type=search]").value.toLowerCase();
  trace.style.setProperty("--zoom", trace.querySelector("[type=range]").value);
  for (const row of trace.querySelectorAll("tbody tr")) {
    const matches = names.includes(row.dataset.kind) && row.lastChild.textContent.toLowerCase().includes(text);
    row.hidden = !matches && !row.classList.contains("found");
  }
  draw(trace.querySelector(".story"), names);
}
function draw(story, names) {
  const corner = story.getBoundingClientRect(), em = parseFloat(getComputedStyle(story).fontSize);
  const lanes = [...story.querySelectorAll("th.lane")].map(lane => lane.getBoundingClientRect().x - corner.x + em);
  const rows = [...story.querySelectorAll("tbody tr:not([hidden])")]
    .map(row => [time(row.dataset.at), row.getBoundingClientRect().top - corner.y + em * 0.75]);
  const first = rows[0]?.[0], last = rows.at(-1)?.[0];
  const height = at => {  // interpolate between the neighbouring rows
    const next = rows.findIndex(([when]) => when >= at);
    if (next < 1) return rows.at(next)[1];
    const [[before, above], [after, below]] = rows.slice(next - 1, next + 1);
    return above + (below - above) * (at - before) / (after - before);
  };
  const paths = {};
  const add = (name, path) => { if (names.includes(name.split(" ")[0])) paths[name] = (paths[name] ?? "") + path; };
  for (const [member, from, until] of entries(story.dataset.leases))
    if (time(until) > first) add("leases", `M${lanes[member] - em / 2} ${height(time(from))}V${height(time(until))}`);
  let at = 0;
  for (const [kind, source, target, after, took] of entries(story.dataset.messages)) {
    at += time(after);
    if (!(first <= at && at <= last)) continue;
    const way = target > source ? 1 : -1, start = `M${lanes[source]} ${height(at)}`;
    if (!took) add(`${kind} lost`, `${start}h${way * em}m-3-3l6 6m0-6l-6 6`);
    else add(kind, `${start}L${lanes[target]} ${height(at + time(took))}m${-5 * way}-3l${5 * way} 3l${-5 * way} 3`);
  }
  story.querySelector("svg").innerHTML =
    Object.entries(paths).map(([name, path]) => `<path class="${name}" d="${path}"/>`).join("");
}
function showState(row) {  // show each step's latest event up to this row
  const states = new Map();
  for (const line of row.parentElement.children) {
    const event = line.lastChild.firstChild, text = event.textContent;
    const name = text.startsWith("the run") ? "the run" : event.querySelector("code")?.textContent;
    if (name && line.dataset.kind != "fault") states.set(name, text);
    if (line == row) break;
  }
  const lines = [row.firstChild.textContent, ...states.values()];
  state.replaceChildren(...lines.map(text => Object.assign(document.createElement("div"), { textContent: text })));
}
const state = document.body.appendChild(document.createElement("aside"));
addEventListener("pointerover", event => {
  const row = event.target.closest("tbody tr");
  if (row) showState(row);
  else state.replaceChildren();
});
for (const trace of document.querySelectorAll(".trace")) {
  for (const type of ["input", "toggle"]) trace.addEventListener(type, () => show(trace));
  addEventListener("resize", () => show(trace));
  show(trace);
}
"""

LEGEND: Final = (
    "Each lane is a member. Bars are step attempts, or periods when a member is down or paused. Hover over a row to "
    "see the state of every step. In the cluster traffic, arrows are messages and crosses are lost messages."
)


def add_diagram(parent: Element, members: Sequence[str], run: ReportedRun, traffic: Traffic) -> None:
    """Add a trace and its filters to a `details` element of the class `trace`."""
    trace, finding = run.result.story, run.finding
    _add_controls(parent)
    violation_row = finding.line - 1 if finding else len(trace)
    overlay = _encode_overlay(traffic, members, trace[min(violation_row, len(trace) - 1)].at_us)
    diagram = add(add(parent, "div", {"class": "scroll", "tabindex": "0"}), "div", {"class": "story", **overlay})
    table, bars = add(diagram, "table"), _bars(trace)
    add(diagram, "svg", {"aria-hidden": "true"})
    _add_head(table, members, bars)
    rows = add(table, "tbody")
    gaps = [*(later.at_us - line.at_us for line, later in pairwise(trace)), 0]
    for number, (line, gap_us) in enumerate(zip(trace, gaps, strict=True)):
        row = _add_row(rows, line, gap_us, "found" if number == violation_row else "later" * (number > violation_row))
        _add_lanes(row, members, line, number, bars)
        cell = add(row, "td")
        add_prose(cell, "p", line.text)
        if line.detail:
            add_prose(cell, "p", line.detail).set("class", "detail")
        if finding and number == violation_row:
            add(cell, "strong", text=f"✗ {finding.text}")
    add(parent, "p", {"class": "lines muted"}, LEGEND)


def _add_controls(parent: Element) -> None:
    events, traffic = (add(parent, "div", {"class": "controls"}) for _ in range(2))
    add(events, "span", {"class": "muted"}, "Events")
    for name, label in KINDS.items():
        add(add(events, "label"), "input", {"type": "checkbox", "name": name, "checked": ""}).tail = label
    add(events, "input", {"type": "search", "placeholder": "Filter events", "aria-label": "Filter events"})
    add(add(events, "label", text="zoom"), "input", {"type": "range", "min": "0", "max": "18", "value": "1"})
    add(traffic, "span", {"class": "muted"}, "Cluster traffic")
    for name, label in OVERLAYS.items():
        add(add(traffic, "label", {"class": name}), "input", {"type": "checkbox", "name": name}).tail = label


def _add_row(rows: Element, line: TraceLine, gap_us: int, state: str) -> Element:
    kind, gap = _kind(line), f"--gap: {(gap_us // 1000).bit_length()}"  # logarithmic spacing
    row = add(rows, "tr", {"class": f"{kind} {state}", "data-kind": kind, "data-at": f"{line.at_us:x}", "style": gap})
    if state == "found":
        row.set("data-tone", "danger")
    elif line.fault or is_operator_action(line):
        row.set("data-tone", "warning" if line.fault else "active")
    add(row, "td", {"class": "time"}, f"{line.at_us / 1e6:.2f}s")
    return row


def _add_lanes(row: Element, members: Sequence[str], line: TraceLine, number: int, bars: Sequence[_Bar]) -> None:
    open_bars = [bar for bar in bars if bar.first <= number <= bar.last]
    for member in (*members, ""):
        lane = add(row, "td", {"class": "lane leads" if member and member == line.leader else "lane"})
        for bar in open_bars:
            if bar.member == member:
                bar.add_to(lane, number)
        if line.who == member:
            add(lane, "b", text="⚡" if line.fault else "•")


def _encode_overlay(traffic: Traffic, members: Sequence[str], focus_us: int) -> dict[str, str]:
    """Encode messages and leases compactly, keeping the messages closest to `focus_us`.

    Members are lane numbers and times are hexadecimal microseconds. Message times are delta-encoded.
    """
    lane = {member: str(number) for number, member in enumerate(members)}
    sent = [entry for entry in traffic.messages if entry.at_us >= 0]
    near = sorted(
        nsmallest(MAX_MESSAGES, sent, key=lambda entry: abs(entry.at_us - focus_us)), key=lambda entry: entry.at_us
    )
    messages, before = [], 0
    for entry in near:
        took = "" if entry.took_us is None else f" {entry.took_us:x}"
        messages.append(f"{entry.kind} {lane[entry.source]} {lane[entry.target]} {entry.at_us - before:x}{took}")
        before = entry.at_us
    leases = [
        f"{lane[entry.member]} {max(0, entry.from_us):x} {entry.until_us:x}"
        for entry in traffic.leases
        if entry.until_us > 0
    ]
    return {"data-messages": ",".join(messages), "data-leases": ",".join(leases)}


def _add_head(table: Element, members: Sequence[str], bars: Sequence[_Bar]) -> None:
    row = add(add(table, "thead"), "tr")
    add(row, "th", {"class": "time"}, "time")
    for member in (*members, ""):
        slots = max((bar.slot for bar in bars if bar.member == member), default=0)
        add(row, "th", {"class": "lane", "style": f"min-width: {max(3, slots + 1)}em"}, member or "run")
    add(row, "th", text="event")


def _kind(line: TraceLine) -> str:
    if line.fault:
        return "fault"
    return "run" if not line.who else "step" if "`" in line.text else "member"


@define
class _Bar:
    """A span of trace rows: an attempt or a member outage. `slot` is its offset in the lane, with 0 for outages."""

    name: str
    member: str
    slot: int
    first: int
    last: int

    def add_to(self, lane: Element, line: int) -> None:
        words = [self.name if not self.slot else "", "first" if line == self.first else ""]
        words.append("last" if line == self.last else "")
        style, tone = f"--slot: {self.slot}", _TONES.get(self.name, "active")
        add(lane, "i", {"class": " ".join(filter(None, words)), "style": style, "title": self.name, "data-tone": tone})


def _bars(trace: Sequence[TraceLine]) -> list[_Bar]:
    """Return the spans in a trace. A crash closes all of that member's spans."""
    bars: list[_Bar] = []
    open_bars: list[_Bar] = []
    for number, line in enumerate(trace):
        is_end = DOWN in (line.opens, line.closes)
        for bar in [other for other in open_bars if other.member == line.who and (is_end or other.name == line.closes)]:
            bar.last = number
            open_bars.remove(bar)
        if line.opens:
            taken = {bar.slot for bar in open_bars if bar.member == line.who}
            slot = 0 if line.opens in (DOWN, SUSPENDED) else next(other for other in count(1) if other not in taken)
            open_bars.append(_Bar(line.opens, line.who, slot, number, len(trace)))
            bars.append(open_bars[-1])
    return bars
