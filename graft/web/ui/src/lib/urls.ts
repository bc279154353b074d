/** The path prefix that the UI is served under, without a trailing slash. */
export const PREFIX = new URL(document.baseURI).pathname.replace(/\/$/, "");

/** The namespace that the page's address names, as in `/ns/team/runs`. Without one, the server chooses. */
export const NAMESPACE = location.pathname.slice(PREFIX.length).match(/^\/ns\/([a-z][a-z0-9-]{0,31})(\/|$)/)?.[1];

/** The part of the page's path between `PREFIX` and the route. */
export const NAMESPACE_PATH = NAMESPACE ? `/ns/${NAMESPACE}` : "";

export const namespaceUrl = (name: string) => (name === "default" ? PREFIX : `${PREFIX}/ns/${name}`);

export const withNamespace = <Query>(query: Query) => (NAMESPACE ? { ...query, namespace: NAMESPACE } : query);

export const appUrl = (name: string) => `/apps/${encodeURIComponent(name)}`;

export const flowUrl = (name: string) => `/flows/${encodeURIComponent(name)}`;

/** Return the schedules of a flow, among whose many pages the search finds the one called `name`. */
export const scheduleUrl = (flow: string, name?: string | null) =>
  `${flowUrl(flow)}/schedules${name ? `?${new URLSearchParams({ search: name })}` : ""}`;

export const runUrl = (id: string) => `/run/${encodeURIComponent(id)}`;

export const stepUrl = (id: string, path: string) =>
  `${runUrl(id)}/step/${path.split("/").map(encodeURIComponent).join("/")}`;
