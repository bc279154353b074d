import type { Schemas } from "../api/client";
import { displayReason } from "../lib/reasons";
import { appUrl, flowUrl, runUrl, scheduleUrl, stepUrl } from "../lib/urls";

/** Return the name and the page of the step, run, schedule, trigger or app that an inbox item is about. */
export function subjectOf(item: Schemas["InboxItem"]) {
  if (item.kind === "upgrade") return { name: item.path, url: "/cluster" };
  if (["blocked_slots", "no_release", "refused_rows"].includes(item.kind))
    return { name: item.path, url: appUrl(item.name) };
  if (item.kind === "invalid_schedule") return { name: item.path, url: `${scheduleUrl(item.name)}?state=broken` };
  if (item.kind === "schedule") return { name: item.path, url: scheduleUrl(item.name, item.path) };
  if (!item.run_id) return { name: item.path, url: `${flowUrl(item.name)}/${item.kind}s` };
  if (!item.path) return { name: item.run_id, url: runUrl(item.run_id) };
  return { name: `${item.run_id}/${item.path}`, url: stepUrl(item.run_id, item.path) };
}

/** Return the question of an approval as its flow asks it, and any other as the command line words it. */
export const askOf = ({ kind, ask }: Schemas["InboxItem"]) => (kind === "approval" ? ask : displayReason(ask));
