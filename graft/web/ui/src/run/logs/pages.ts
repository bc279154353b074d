/** The viewer holds a bounded window of consecutive pages, so its cost does not depend on the size of the log. */

import { api, type Schemas, unwrap } from "../../api/client";
import { forRun } from "../resources";

export type LogPage = Schemas["LogPage"];
/** A position in a log. Without a cursor, it is the end. */
export type Position = { before?: string; after?: string };

const PAGE_LINES = 200;
const WINDOW_LINES = 2000;

export const readPage = (runId: string, path: string, position: Position, limit = PAGE_LINES) =>
  unwrap(api.GET("/api/v1/runs/{run_id}/logs", forRun(runId, { path, ...position, limit })));

/** Return the leading pages that fill the window. */
function fill(pages: LogPage[]): LogPage[] {
  let lines = 0;
  return pages.filter((page) => (lines += page.lines.length) - page.lines.length < WINDOW_LINES);
}

export function append(pages: LogPage[], page: LogPage): LogPage[] {
  const last = pages.at(-1)!;
  if (!page.lines.length) return pages.with(-1, { ...page, before: last.before, lines: last.lines });
  return fill([page, ...pages.toReversed()]).toReversed();
}

export function prepend(pages: LogPage[], page: LogPage): LogPage[] {
  const kept = fill([page, ...pages]);
  return kept.length > pages.length ? kept : kept.with(-1, { ...kept.at(-1)!, has_more: true });
}
