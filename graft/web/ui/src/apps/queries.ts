import { useQuery } from "@tanstack/react-query";
import { api, type Schemas, unwrap } from "../api/client";
import { isOutage } from "../api/errors";
import { LIVE, queryClient } from "../api/queries";

export type App = Schemas["AppView"];
export type NamedQueue = Schemas["NamedQueueView"];
export type Release = Schemas["ReleaseView"];

const FIRST_APP_POLL_MS = 30_000;

async function fetchApps(cursor?: string): Promise<App[]> {
  const page = await unwrap(api.GET("/api/v1/apps", { params: { query: { cursor } } }));
  if (page.items.length) queryClient.setQueryData(["has-apps"], true);
  return page.next_cursor ? [...page.items, ...(await fetchApps(page.next_cursor))] : page.items;
}

export function useApps({ live = true, enabled = true } = {}) {
  return useQuery({ ...(live && LIVE), enabled, queryKey: ["apps"], queryFn: () => fetchApps() });
}

/** Return an app once it has loaded. An empty name makes no request. */
export const useApp = (name: string) => useApps({ enabled: !!name }).data?.find((app) => app.name === name);

/** Return whether the namespace has an app. Every page calls this, so a failure is not reported as an outage. */
export function useHasApps() {
  const query = useQuery<boolean | null>({
    queryKey: ["has-apps"],
    staleTime: ({ state }) => (state.data ? "static" : 0),
    refetchInterval: ({ state }) => (state.data === null ? LIVE.refetchInterval : !state.data && FIRST_APP_POLL_MS),
    queryFn: () =>
      fetchApps().then(
        (apps) => apps.length > 0,
        (error) => (isOutage(error) ? null : false),
      ),
  });
  return query.data ?? false;
}

async function fetchNamedQueues(cursor?: string): Promise<NamedQueue[]> {
  const page = await unwrap(api.GET("/api/v1/named-queues", { params: { query: { cursor } } }));
  return page.next_cursor ? [...page.items, ...(await fetchNamedQueues(page.next_cursor))] : page.items;
}

/** Return the named queues of all apps, once they have loaded. A cluster that is too old for them has none. */
export function useNamedQueues({ live = true } = {}) {
  const enabled = useHasApps();
  return (
    useQuery({ ...(live && LIVE), enabled, queryKey: ["named-queues"], queryFn: () => fetchNamedQueues() }).data ?? []
  );
}

export function useWorkers() {
  return useQuery({ ...LIVE, queryKey: ["workers"], queryFn: () => unwrap(api.GET("/api/v1/workers")) });
}

export function useStrandedWork(app: string) {
  return useQuery({
    ...LIVE,
    queryKey: ["stranded-work", app],
    queryFn: () => unwrap(api.GET("/api/v1/apps/{name}/stranded-work", { params: { path: { name: app } } })),
  });
}

export const hasWorker = (release: Release) => release.max_steps > 0;
