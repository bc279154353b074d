/** The state of the run page is kept in its URL, so that links and the Back button restore it. */

import { useNavigate, useParams, useSearchParams } from "react-router";
import { runUrl, stepUrl } from "../lib/urls";

export const VIEWS = [
  { id: "graph", label: "Graph" },
  { id: "timeline", label: "Timeline" },
  { id: "logs", label: "Logs" },
  { id: "events", label: "Events" },
  { id: "why", label: "Explain" },
  { id: "details", label: "Details" },
] as const;

interface RunLocation {
  view: (typeof VIEWS)[number]["id"];
  /** The path of the step in the panel, or "". */
  step: string;
  /** The path of the step at which the graph is rooted, or "". */
  scope: string;
  /** The event as of which the graph and the panel show the run. */
  at: number | undefined;
}

function toUrl(runId: string, { view, step, scope, at }: RunLocation): string {
  const query = new URLSearchParams();
  let path = step ? stepUrl(runId, step) : runUrl(runId);
  if (view === "graph") {
    if (scope) query.set("scope", scope);
    if (at !== undefined) query.set("at", String(at));
  } else if (step) query.set("view", view);
  else path += `/${view}`;
  return query.size ? `${path}?${query}` : path;
}

export function useRunLocation() {
  const { id: runId = "", "*": rest = "" } = useParams();
  const [query] = useSearchParams();
  const navigate = useNavigate();
  const step = rest.startsWith("step/") ? rest.slice("step/".length) : "";
  const view = VIEWS.find(({ id }) => id === (step ? query.get("view") : rest))?.id ?? "graph";
  const at = view === "graph" && /^\d+$/.test(query.get("at") ?? "") ? Number(query.get("at")) : undefined;
  const current: RunLocation = { view, step, scope: query.get("scope") ?? "", at };
  const href = (changes: Partial<RunLocation>) => toUrl(runId, { ...current, ...changes });
  const go = (changes: Partial<RunLocation>, replace = false) => void navigate(href(changes), { replace });
  return { runId, ...current, href, go };
}

/** Return the steps from the top of the run down to `path`: `a[1]/b` gives `a`, `a[1]` and `a[1]/b`. */
export function lineage(path: string) {
  return [...path.matchAll(/\[[^\]]*\]|[^/[]+/g)].map((part) => ({
    name: part[0],
    path: path.slice(0, part.index + part[0].length),
  }));
}
