import { useInfiniteQuery } from "@tanstack/react-query";
import { CheckCheck } from "lucide-react";
import { Link, useSearchParams } from "react-router";
import { api, unwrap } from "../api/client";
import { LIVE } from "../api/queries";
import { Async, Button, Card, Empty, Page } from "../components";
import { Answers } from "./Answers";
import { InboxEntries } from "./InboxEntries";

export function InboxPage() {
  const runId = useSearchParams()[0].get("run") ?? "";
  const query = useInfiniteQuery({
    queryKey: ["inbox-pages", runId],
    queryFn: ({ pageParam }) =>
      unwrap(api.GET("/api/v1/inbox", { params: { query: { run_id: runId, cursor: pageParam, limit: 100 } } })),
    initialPageParam: "",
    getNextPageParam: (page) => page.next_cursor,
    select: ({ pages }) => pages.flatMap((page) => page.items),
    ...LIVE,
  });
  return (
    <Page
      title="Inbox"
      subtitle={`What needs a response${runId && ` in ${runId}`}, oldest first.`}
      actions={
        runId && (
          <Link className="button" to="/inbox">
            Show all runs
          </Link>
        )
      }
    >
      <Card flush>
        <Async query={query}>
          {(items) =>
            items.length ? (
              <div className={runId && "inbox-unclamped"}>
                <InboxEntries items={items} />
              </div>
            ) : runId ? (
              <p className="card-body muted">Nothing needs a response.</p>
            ) : (
              <Empty icon={CheckCheck} tone="success" title="Nothing needs a response">
                Approvals, uncertain steps, steps that are out of retries and paused runs appear here.
              </Empty>
            )
          }
        </Async>
      </Card>
      {query.hasNextPage && (
        <Button busy={query.isFetchingNextPage} onClick={() => query.fetchNextPage()}>
          Show more
        </Button>
      )}
      {runId && query.data && <Answers key={runId} runId={runId} waiting={query.data} />}
    </Page>
  );
}
