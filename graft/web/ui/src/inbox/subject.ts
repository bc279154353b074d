import type { Schemas } from "../api/client";
import { flowUrl, runUrl, stepUrl } from "../lib/urls";

/** Return the name and the page of the step, run, schedule or trigger that an inbox item is about. */
export function subjectOf(item: Schemas["InboxItem"]) {
  if (!item.run_id) return { name: item.path, url: `${flowUrl(item.name)}/${item.kind}s` };
  if (!item.path) return { name: item.run_id, url: runUrl(item.run_id) };
  return { name: `${item.run_id}/${item.path}`, url: stepUrl(item.run_id, item.path) };
}
