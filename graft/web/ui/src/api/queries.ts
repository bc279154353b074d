import { MutationCache, QueryCache, QueryClient } from "@tanstack/react-query";
import { useSyncExternalStore } from "react";
import { hasStatus, isOutage } from "./errors";

/** Options for a query that polls while its tab is visible. */
export const LIVE = { refetchInterval: 3000 };

function checkSession(error: Error) {
  if (hasStatus(error, 401))
    void queryClient.invalidateQueries({ queryKey: ["session"], predicate: (query) => query.state.error !== error });
}

const queryCache = new QueryCache({ onError: checkSession });

// The server is often on loopback, so requests must not wait for the browser to be online.
export const queryClient: QueryClient = new QueryClient({
  queryCache,
  mutationCache: new MutationCache({ onError: checkSession, onSuccess: () => void queryClient.invalidateQueries() }),
  defaultOptions: {
    queries: {
      networkMode: "always",
      retry: false,
      refetchInterval: (query) => isOutage(query.state.error) && LIVE.refetchInterval,
    },
    mutations: { networkMode: "always" },
  },
});

const subscribe = (listener: () => void) => queryCache.subscribe(() => queueMicrotask(listener));

/** Return the outage that keeps a visible query from updating, if there is one. */
export function useOutage() {
  return useSyncExternalStore(subscribe, () =>
    queryCache
      .findAll({ type: "active" })
      .map((query) => query.state.error)
      .find(isOutage),
  );
}
