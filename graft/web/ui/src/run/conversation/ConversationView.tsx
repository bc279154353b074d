import { useInfiniteQuery } from "@tanstack/react-query";
import { MessagesSquare } from "lucide-react";
import { api, unwrap } from "../../api/client";
import { Async, Button, Empty } from "../../components";
import { useRunInbox } from "../Attention";
import { forRun, liveKey, type Run } from "../resources";
import "./conversation.css";
import { Entries } from "./Entries";
import { nest } from "./threads";

/** The messages and tool calls of a run's agents. It opens at the end, and loads earlier pages on request. */
export function ConversationView({ run }: { run: Run }) {
  const inbox = useRunInbox(run);
  const query = useInfiniteQuery({
    queryKey: liveKey(run.run_id, "conversation"),
    queryFn: ({ pageParam: cursor }) =>
      unwrap(api.GET("/api/v1/runs/{run_id}/conversation", forRun(run.run_id, { cursor }))),
    initialPageParam: "",
    getNextPageParam: (page) => page.next_cursor,
  });
  return (
    <Async query={query}>
      {({ pages }) => {
        const items = nest([...pages].reverse().flatMap((page) => page.items));
        if (!items.length && !query.hasNextPage) return <Empty icon={MessagesSquare} title="No messages yet" />;
        return (
          <section className="conversation scroll" aria-label="Messages" tabIndex={0}>
            <div className="conversation-content">
              {query.hasNextPage && (
                <Button small busy={query.isFetchingNextPage} onClick={() => query.fetchNextPage()}>
                  Show earlier messages
                </Button>
              )}
              <Entries items={items} inbox={inbox} />
            </div>
          </section>
        );
      }}
    </Async>
  );
}
