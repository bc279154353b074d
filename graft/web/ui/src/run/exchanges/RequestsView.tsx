import { useQuery } from "@tanstack/react-query";
import { api, type Schemas, unwrap } from "../../api/client";
import { hasStatus } from "../../api/errors";
import { useCanWrite } from "../../api/session";
import { Async, Button, Empty, Facts, Notice, Time } from "../../components";
import { Pager, usePaging } from "../paging";
import { forRun, liveKey, type Run } from "../resources";
import "./exchanges.css";
import { Payload } from "./Payload";
import { OutcomeBadge, useReply } from "./replies";

const PAGE_SIZE = 20;

interface RequestProps {
  runId: string;
  request: Schemas["RequestView"];
}

export function Reply({ runId, id }: { runId: string; id: string }) {
  const { data, error } = useReply(runId, id);
  if (data) return <Payload value={data.value} />;
  return <span className="muted">{error?.message ?? "Loading…"}</span>;
}

function LargeData({ runId, request: { id } }: RequestProps) {
  const { data, error, isFetching, refetch } = useQuery({
    queryKey: ["run-request", runId, id],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/requests", forRun(runId, { id }))),
    enabled: false,
  });
  if (data) return data.items[0] ? <Payload value={data.items[0].data} /> : <span className="muted">Expired</span>;
  return (
    <div className="row wrap">
      <Button small busy={isFetching} onClick={() => refetch()}>
        Load large data
      </Button>
      {error?.message}
    </div>
  );
}

function Request({ runId, request }: RequestProps) {
  const hasReply = useCanWrite() && request.status !== "pending";
  return (
    <li className="stack">
      <div className="row wrap">
        <strong>{request.name}</strong>
        <OutcomeBadge status={request.status} />
        <span className="muted small">{request.note}</span>
        {!!request.received_at && (
          <span className="muted small">
            received <Time at={request.received_at} />
          </span>
        )}
        <span className="request-id muted small mono truncate" title={`Request ID: ${request.id}`}>
          {request.id}
        </span>
      </div>
      <Facts
        items={{
          Data: request.is_omitted ? <LargeData runId={runId} request={request} /> : <Payload value={request.data} />,
          [request.status === "replied" ? "Reply" : "Reason"]: hasReply && (
            <Reply key={request.status} runId={runId} id={request.id} />
          ),
        }}
      />
    </li>
  );
}

/** The requests that a run has accepted, latest first, with their replies. */
export function RequestsView({ run: { run_id: runId } }: { run: Run }) {
  const canReadReplies = useCanWrite();
  const paging = usePaging(runId);
  const query = useQuery({
    queryKey: liveKey(runId, "requests", paging.cursor),
    queryFn: () =>
      unwrap(api.GET("/api/v1/runs/{run_id}/requests", forRun(runId, { cursor: paging.cursor, limit: PAGE_SIZE }))),
  });
  if (hasStatus(query.error, 400))
    return <Empty title="This member cannot list requests">{query.error?.message}</Empty>;
  return (
    <Async query={query}>
      {(page) => (
        <>
          {page.has_expired && (
            <Notice>Older requests have expired with their replies, after the flow restarted.</Notice>
          )}
          {!canReadReplies && page.items.length > 0 && (
            <Notice>Only users who can send requests can read the replies.</Notice>
          )}
          <div className="scroll" tabIndex={0}>
            {!page.items.length && (
              <Empty title="No requests">Requests to this run appear here with their replies.</Empty>
            )}
            <ul className="exchange-list" aria-label="Requests">
              {page.items.map((request) => (
                <Request key={request.id} runId={runId} request={request} />
              ))}
            </ul>
          </div>
          <Pager paging={paging} next={page.next_cursor} />
        </>
      )}
    </Async>
  );
}
