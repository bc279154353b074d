/** The state of the run page is kept in its URL, so that links and the Back button restore it. */

import { createContext, use } from "react";
import { useNavigate, useParams, useSearchParams } from "react-router";
import { runUrl, stepUrl } from "../lib/urls";

/** The ids of the run's tabs (`viewsOf`). The first is the default, which a URL does not name. */
export const ViewIdsContext = createContext<readonly string[]>([]);

interface RunLocation {
  view: string;
  /** The path of the step in the panel, or "". */
  step: string;
  /** The preferred tab of that panel, or "". */
  tab: string;
  /** The path of the step at which the graph is rooted, or "". */
  scope: string;
  /** The event as of which the graph and the panel show the run. */
  at: number | undefined;
  /** True if the list of steps shows only failures. */
  failed: boolean;
}

/** Return the view of a URL that names none. Only the graph has a scope or an earlier state. */
const impliedView = (query: URLSearchParams, defaultView: string) =>
  query.has("scope") || query.has("at") ? "graph" : defaultView;

function toUrl(runId: string, { view, step, tab, scope, at, failed }: RunLocation, defaultView: string): string {
  const query = new URLSearchParams();
  let path = step ? stepUrl(runId, step) : runUrl(runId);
  if (view === "graph") {
    if (scope) query.set("scope", scope);
    if (at !== undefined) query.set("at", String(at));
  }
  if (step && tab) query.set("tab", tab);
  if (view === "steps" && failed) query.set("failed", "1");
  if (view !== impliedView(query, defaultView)) {
    if (step) query.set("view", view);
    else path += `/${view}`;
  }
  return query.size ? `${path}?${query}` : path;
}

export function useRunLocation() {
  const { id: runId = "", "*": rest = "" } = useParams();
  const [query] = useSearchParams();
  const navigate = useNavigate();
  const step = rest.startsWith("step/") ? rest.slice("step/".length) : "";
  const viewIds = use(ViewIdsContext);
  const defaultView = viewIds[0] ?? "graph";
  const view = viewIds.find((id) => id === (step ? query.get("view") : rest)) ?? impliedView(query, defaultView);
  const at = view === "graph" && /^\d+$/.test(query.get("at") ?? "") ? Number(query.get("at")) : undefined;
  const current: RunLocation = {
    view,
    step,
    tab: query.get("tab") ?? "",
    scope: query.get("scope") ?? "",
    at,
    failed: query.has("failed"),
  };
  const href = (changes: Partial<RunLocation>) => toUrl(runId, { ...current, ...changes }, defaultView);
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
