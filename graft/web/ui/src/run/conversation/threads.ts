/** The nesting of a conversation's entries under the tool calls that they belong to. */

import type { Schemas } from "../../api/client";

export type Entry = Schemas["ConversationEntry"];

export interface Item {
  key: string;
  entry: Entry;
  children: Item[];
}

/** Return the top-level items. An entry whose tool call is on a page that is not loaded is among them. */
export function nest(entries: readonly Entry[]): Item[] {
  const top: Item[] = [];
  const calls = new Map<string, Item>();
  const counts = new Map<string, number>();
  for (const entry of entries) {
    const name = `${entry.path} ${entry.kind}`;
    const count = counts.get(name) ?? 0;
    counts.set(name, count + 1);
    const item = { key: `${name} ${count}`, entry, children: [] };
    (calls.get(entry.parent)?.children ?? top).push(item);
    if (entry.call) calls.set(entry.call, item);
  }
  return top;
}

/** Return a name for each conversation among sibling items, or none if they have only one. */
export function nameThreads(items: readonly Item[]): Map<string, string> {
  const names = new Map<string, string>();
  for (const { entry } of items) {
    if (entry.agent && !names.has(entry.thread)) names.set(entry.thread, `Conversation ${entry.thread.slice(0, 4)}`);
  }
  return names.size > 1 ? names : new Map();
}
