"""The style sheet of the simulation report."""

from __future__ import annotations

from typing import Final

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
