import { useQuery } from "@tanstack/react-query";
import { api, csrfToken, unwrap } from "./client";
import { queryClient } from "./queries";

export function useSession() {
  return useQuery({
    queryKey: ["session"],
    staleTime: 60_000,
    refetchOnWindowFocus: "always",
    async queryFn() {
      const session = await unwrap(api.GET("/api/v1/session"));
      // The token is derived from the session, so another one may be another user's, who must not see this data.
      if (session.csrf_token !== csrfToken.get())
        queryClient.removeQueries({ predicate: ({ queryKey }) => queryKey[0] !== "session" });
      csrfToken.set(session.csrf_token);
      return session;
    },
  });
}

/** Return whether to offer actions. The server authorizes each request regardless. */
export const useCanWrite = () => useSession().data?.can_write ?? false;
