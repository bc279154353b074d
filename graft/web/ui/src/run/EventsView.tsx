import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { ArrowDownUp, History, SearchX } from "lucide-react";
import { useState } from "react";
import { Link } from "react-router";
import { api, type Schemas, unwrap } from "../api/client";
import { Async, Badge, Button, Empty, Table, toneOf, ReasonText } from "../components";
import { useDebounced } from "../lib/search";
import { humanize } from "../lib/format";
import { describeReason, displayReason } from "../lib/reasons";
import { useRunLocation } from "./location";
import { Pager, SearchInput, usePaging } from "./paging";
import { ClockTime, StepLink } from "./parts";
import { forRun, liveKey } from "./resources";

const KINDS = [
  "failed",
  "timed_out",
  "backing_off",
  "uncertain",
  "waiting",
  "queued",
  "running",
  "succeeded",
  "skipped",
  "cancelled",
  "paused",
];

function EventTable({ events }: { events: readonly Schemas["EventView"][] }) {
  const { href } = useRunLocation();
  return (
    <Table
      label="Events"
      rows={events}
      rowKey={(event) => event.seq}
      empty={<Empty icon={SearchX} title="No matching events" />}
      columns={[
        { title: "Time", className: "narrow", cell: (event) => <ClockTime at={event.at} /> },
        {
          title: "Step",
          className: "narrow",
          cell: ({ path }) => (path ? <StepLink path={path} /> : <span className="muted">Run</span>),
        },
        {
          title: "Event",
          className: "narrow",
          cell: ({ what }) => <Badge tone={toneOf(what)}>{humanize(what)}</Badge>,
        },
        { title: "Attempt", className: "narrow", cell: (event) => event.attempt || "" },
        {
          title: "Reason",
          className: "run-reason",
          cell: ({ what, reason }) => (
            <ReasonText text={(what === "waiting" ? describeReason : displayReason)(reason)} />
          ),
        },
        {
          title: "History",
          className: "end",
          cell: ({ seq }) => (
            <Link
              className="button small ghost icon"
              title="Show the run at this event"
              to={href({ view: "graph", at: seq })}
            >
              <History />
            </Link>
          ),
        },
      ]}
    />
  );
}

export function EventsView() {
  const { runId } = useRunLocation();
  const [text, setText] = useState("");
  const [what, setWhat] = useState("");
  const [order, setOrder] = useState<"asc" | "desc">("desc");
  const filters = { search: useDebounced(text), what, order };
  const paging = usePaging(filters);
  const request = { ...filters, cursor: paging.cursor, limit: 100 };
  const query = useQuery({
    queryKey: liveKey(runId, "events", request),
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/events", forRun(runId, request))),
    placeholderData: keepPreviousData,
  });
  return (
    <>
      <div className="run-toolbar row wrap">
        <SearchInput label="Search events" value={text} onChange={setText} />
        <select aria-label="Kind of event" value={what} onChange={(event) => setWhat(event.target.value)}>
          <option value="">All events</option>
          {KINDS.map((kind) => (
            <option key={kind} value={kind}>
              {humanize(kind)}
            </option>
          ))}
        </select>
        <Button icon={ArrowDownUp} onClick={() => setOrder(order === "asc" ? "desc" : "asc")}>
          {order === "asc" ? "Oldest first" : "Newest first"}
        </Button>
      </div>
      <Async query={query}>
        {(page) => (
          <>
            <EventTable key={paging.cursor} events={page.items} />
            <Pager paging={paging} next={page.next_cursor} />
          </>
        )}
      </Async>
    </>
  );
}
