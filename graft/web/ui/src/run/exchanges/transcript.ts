/** The end of a run's stream, as the text that each step has emitted. */

import type { Schemas } from "../../api/client";

export const MAX_ITEMS = 5000; // that are read from the backlog
const MAX_STEPS = 100;
const MAX_CHARACTERS = 200_000;

export interface Transcript {
  /** The text of each step, in the order of their first chunks. */
  texts: ReadonlyMap<string, string>;
  /** The offset of the latest item. */
  offset: number;
  /** Why the start of the stream is missing, if it is. */
  missing?: "expired" | "omitted";
}

export const EMPTY_TRANSCRIPT: Transcript = { texts: new Map(), offset: 0 };

/** Join a string to the text, and put any other chunk on a separate line as JSON. */
function withChunk(text: string, chunk: unknown) {
  if (typeof chunk === "string") return text + chunk;
  return `${text}${text && !text.endsWith("\n") ? "\n" : ""}${JSON.stringify(chunk ?? null)}\n`;
}

/** Drop the oldest text beyond the limits, and return whether there was any. */
function trim(texts: Map<string, string>) {
  let excess = [...texts.values()].reduce((total, text) => total + text.length, -MAX_CHARACTERS);
  const isTooLarge = excess > 0 || texts.size > MAX_STEPS;
  for (const [step, text] of texts) {
    if (texts.size > MAX_STEPS || excess >= text.length) texts.delete(step);
    else if (excess > 0) texts.set(step, text.slice(excess));
    else break;
    excess -= text.length;
  }
  return isTooLarge;
}

export function withItems(transcript: Transcript, items: readonly Schemas["StreamItem"][]): Transcript {
  const texts = new Map(transcript.texts);
  let { offset, missing } = transcript;
  for (const item of items) {
    if (item.offset <= offset) continue;
    // A gap may have contained resets, so the text from before it cannot be trusted.
    if (!item.step || item.offset > offset + 1) {
      texts.clear();
      missing = item.step ? "omitted" : "expired";
    }
    if (item.kind === "reset") texts.delete(item.step);
    else texts.set(item.step, withChunk(texts.get(item.step) ?? "", item.data));
    offset = item.offset;
  }
  if (trim(texts)) missing = "omitted";
  return { texts, offset, missing };
}
