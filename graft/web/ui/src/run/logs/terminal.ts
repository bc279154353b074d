/* oxlint-disable no-control-regex */
/** What a terminal would show for one line of output. Sequences that move the cursor to another line are ignored. */

import Anser from "anser";
import { findUrls, isWebUrl } from "../../lib/links";

/** Text in one style. Colors are `r, g, b`. */
export interface Span {
  content: string;
  fg?: string | null;
  bg?: string | null;
  decorations?: string[];
  link?: string | null;
  isMatch?: boolean;
}

const CONTROL =
  /\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[ -/]*[0-~])?|[\x00-\x07\x0b\x0c\x0e-\x1f\x7f]/g;
const STYLE = /\x1b\[[\d;]*m/g;
const KEPT = /^\x1b(?:\[[\d;]*m|\]8;[^;]*;)/;
const MAX_OPEN_STYLES = 16;

// Anser discards the sequences that edit a line, so single characters stand in for them.
const ERASE_TO_END = "\x01";
const ERASE_LINE = "\x02";
const EDITS: Record<string, string> = {
  "[K": ERASE_TO_END,
  "[0K": ERASE_TO_END,
  "[2K": ERASE_LINE,
  "[G": "\r",
  "[0G": "\r",
  "[1G": "\r",
};
const EDIT = /[\r\x08\x01\x02]/;

/** Return the style sequences that are still in effect after `text`, and so apply to the next line. */
export function openStyles(text: string): string {
  const styles = text.match(STYLE) ?? [];
  const reset = styles.findLastIndex((style) => /^\x1b\[0*m/.test(style));
  return styles
    .slice(reset + 1)
    .slice(-MAX_OPEN_STYLES)
    .join("");
}

/** Apply carriage returns, backspaces and erasures. */
function redraw(spans: Span[]): Span[] {
  const cells: ([string, Span] | undefined)[] = [];
  let column = 0;
  for (const span of spans)
    for (const character of span.content) {
      if (character === "\r") column = 0;
      else if (character === "\b") column = Math.max(0, column - 1);
      else if (character === ERASE_TO_END) cells.length = Math.min(cells.length, column);
      else if (character === ERASE_LINE) cells.length = 0;
      else cells[column++] = [character, span];
    }
  const drawn: Span[] = [];
  let previous: Span | undefined;
  for (const [character, span] of Array.from(cells, (cell) => cell ?? ([" ", undefined] as const))) {
    if (!drawn.length || span !== previous) drawn.push({ ...span, content: "" });
    drawn.at(-1)!.content += character;
    previous = span;
  }
  return drawn;
}

/** Split spans at the bounds of ordered ranges of their text, and restyle the parts inside. */
function restyle(spans: Span[], ranges: { start: number; end: number; style: Partial<Span> }[]): Span[] {
  const parts: Span[] = [];
  let [offset, next] = [0, 0];
  for (const span of spans)
    for (let rest = span.content; rest;) {
      const range = ranges[next];
      const isInside = range && range.start <= offset;
      const content = range ? rest.slice(0, (isInside ? range.end : range.start) - offset) : rest;
      parts.push({ ...span, ...(isInside && range.style), content });
      rest = rest.slice(content.length);
      offset += content.length;
      if (offset === range?.end) next++;
    }
  return parts;
}

/** Return the spans of a line, with its links and the occurrences of `term`. */
export function toSpans(text: string, term: string): Span[] {
  const known = text.replace(CONTROL, (control) => (KEPT.test(control) ? control : (EDITS[control.slice(1)] ?? "")));
  let spans: Span[] = Anser.ansiToJson(known, { hyperlinks: true, remove_empty: true });
  if (EDIT.test(known)) spans = redraw(spans);
  spans = spans.map((span) => (span.link && !isWebUrl(span.link) ? { ...span, link: null } : span));
  const shown = spans.map((span) => span.content).join("");
  const links = findUrls(shown).map(({ url, ...range }) => ({ ...range, style: { link: url } }));
  const matches = term ? [...shown.matchAll(new RegExp(term.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "gi"))] : [];
  return restyle(
    restyle(spans, links),
    matches.map((match) => ({ start: match.index, end: match.index + match[0].length, style: { isMatch: true } })),
  );
}
