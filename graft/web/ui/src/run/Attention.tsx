import { useQuery } from "@tanstack/react-query";
import { Link } from "react-router";
import { api, unwrap } from "../api/client";
import { Notice } from "../components";
import { InboxEntries } from "../inbox/InboxEntries";
import { formatCount } from "../lib/format";
import { ErrorSummary } from "./Errors";
import { liveKey, type Run } from "./resources";

const MAX_ENTRIES = 2;
const NOTICES: Record<string, string> = {
  paused: "This run is paused. Running steps finish, but no new steps start.",
  interrupted: "The process that executed this run has exited. Resuming it does not repeat finished steps.",
};

/** Return the steps of a run that wait for a user. */
export function useRunInbox(run: Run) {
  const enabled = !run.ended_at;
  const query = useQuery({
    queryKey: liveKey(run.run_id, "inbox"),
    queryFn: () => unwrap(api.GET("/api/v1/inbox", { params: { query: { run_id: run.run_id } } })),
    enabled,
  });
  return (enabled && query.data?.items) || [];
}

/** What a user should see first: why the run stopped, and what it needs. */
export function Attention({ run }: { run: Run }) {
  const items = useRunInbox(run);
  return (
    <>
      {run.error && <ErrorSummary error={run.error} />}
      {!run.error && run.status === "cancelled" && run.reason && <Notice>{run.reason}</Notice>}
      {run.status in NOTICES && <Notice tone="warning">{NOTICES[run.status]}</Notice>}
      {items.length > 0 && (
        <section className="run-attention card" aria-label="Needs attention">
          <InboxEntries items={items.slice(0, MAX_ENTRIES)} />
          {items.length > MAX_ENTRIES && (
            <p className="run-pager small">
              <Link to={`/inbox?${new URLSearchParams({ run: run.run_id })}`}>
                {formatCount(items.length - MAX_ENTRIES)} more in the inbox
              </Link>
            </p>
          )}
        </section>
      )}
    </>
  );
}
