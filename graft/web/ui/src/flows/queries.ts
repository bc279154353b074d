import { useQuery } from "@tanstack/react-query";
import { api, type Schemas, unwrap } from "../api/client";
import { LIVE } from "../api/queries";

export type Flow = Schemas["FlowDetail"];
export type Queue = Schemas["QueueView"];

async function fetchFlows(cursor?: string): Promise<Schemas["FlowRow"][]> {
  const page = await unwrap(api.GET("/api/v1/flows", { params: { query: { cursor } } }));
  return page.next_cursor ? [...page.items, ...(await fetchFlows(page.next_cursor))] : page.items;
}

export function useFlows({ live = true } = {}) {
  return useQuery({ ...(live && LIVE), queryKey: ["flows"], queryFn: () => fetchFlows() });
}

export function useFlow(name: string) {
  return useQuery({
    ...LIVE,
    queryKey: ["flow", name],
    queryFn: () => unwrap(api.GET("/api/v1/flows/{name}", { params: { path: { name } } })),
  });
}

async function fetchQueues(cursor?: string): Promise<Queue[]> {
  const page = await unwrap(api.GET("/api/v1/queues", { params: { query: { cursor } } }));
  return page.next_cursor ? [...page.items, ...(await fetchQueues(page.next_cursor))] : page.items;
}

/** Return the queues of the flows with unfinished or recent runs, once they have loaded. */
export function useQueues({ enabled = true } = {}) {
  return useQuery({ ...LIVE, enabled, queryKey: ["queues"], queryFn: () => fetchQueues() }).data;
}
