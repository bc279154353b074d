import { ListChecks, SearchX } from "lucide-react";
import { Fragment, useState } from "react";
import { Link, useSearchParams } from "react-router";
import type { Schemas } from "../api/client";
import { hasStatus } from "../api/errors";
import { useCanWrite } from "../api/session";
import { Async, Badge, Button, Card, Empty, Notice, shownStatus, StatusBadge, Table, Time } from "../components";
import { formatCost, formatCount, formatDuration, plural } from "../lib/format";
import { useDebounced } from "../lib/search";
import { flowUrl, runUrl } from "../lib/urls";
import { describeWaiting } from "../lib/waits";
import { BulkActions } from "./BulkActions";
import { Filters } from "./Filters";
import { type RunFilter, statusFilter, useRuns } from "./queries";
import "./runs.css";

type Run = Schemas["ListedRun"];

export const runDetails = (run: Schemas["RunRow"]) =>
  describeWaiting(run.waiting ?? "") ||
  run.paused ||
  (run.awaited_run && `run: ${run.awaited_run}`) ||
  run.reason.replace(/^a step failed: /, "") ||
  (run.is_queued ? "Waiting for a slot, pool or key" : "");

export function Params({ params }: Pick<Run, "params">) {
  const entries = Object.entries(params);
  return (
    <span className="runs-params truncate" title={entries.map((entry) => entry.join("=")).join("\n")}>
      {entries.map(([name, value]) => (
        <Fragment key={name}>
          <span className="muted">{name}=</span>
          {value}{" "}
        </Fragment>
      ))}
    </span>
  );
}

interface TableProps {
  runs: Run[];
  selected: Run[];
  onSelect: (runs: Run[]) => void;
  showFlow: boolean;
}

function RunTable({ runs, selected, onSelect, showFlow }: TableProps) {
  const canWrite = useCanWrite();
  return (
    <Table
      label="Runs"
      rows={runs}
      rowKey={(run) => run.run_id}
      columns={[
        canWrite && {
          title: "Select",
          className: "narrow",
          header: (
            <input
              type="checkbox"
              aria-label="Select all runs on this page"
              checked={selected.length === runs.length}
              onChange={(event) => onSelect(event.target.checked ? runs : [])}
            />
          ),
          cell: (run) => (
            <input
              type="checkbox"
              aria-label={`Select ${run.run_id}`}
              checked={selected.includes(run)}
              onChange={(event) =>
                onSelect(event.target.checked ? [...selected, run] : selected.filter((other) => other !== run))
              }
            />
          ),
        },
        {
          title: "Run",
          className: "runs-run",
          cell: (run) => (
            <>
              <Link className="name truncate" title={run.run_id} to={runUrl(run.run_id)}>
                {run.run_id}
              </Link>
              <Params params={run.params} />
            </>
          ),
        },
        {
          title: "Status",
          cell: (run) => (
            <div className="runs-status row">
              <StatusBadge status={shownStatus(run)} />
              {run.tolerated > 0 && <Badge tone="warning">{formatCount(run.tolerated)} failed</Badge>}
            </div>
          ),
        },
        showFlow && {
          title: "Flow",
          className: "wide-only truncate",
          cell: (run) => <Link to={flowUrl(run.name)}>{run.name}</Link>,
        },
        runs.some((run) => Object.keys(run.params).length) && {
          title: "Params",
          className: "fill wide-only",
          cell: (run) => <Params params={run.params} />,
        },
        {
          title: "Details",
          className: "fill truncate muted wide-only",
          cell: (run) => <span title={runDetails(run)}>{runDetails(run)}</span>,
        },
        { title: "Started", className: "runs-started end muted", cell: (run) => <Time at={run.started_at} /> },
        { title: "Duration", className: "end numeric wide-only", cell: (run) => formatDuration(run.took_ms) },
        runs.some((run) => run.cost) && {
          title: "Cost",
          className: "end numeric wide-only",
          cell: (run) => (run.cost ? formatCost(run.cost) : "–"),
        },
      ]}
    />
  );
}

function NoRuns() {
  const [params, setParams] = useSearchParams();
  return params.size ? (
    <Empty
      icon={SearchX}
      title="No matching runs"
      action={<Button onClick={() => setParams({})}>Clear filters</Button>}
    />
  ) : (
    <Empty icon={ListChecks} title="No runs yet">
      Start one from a flow's page, or with <code>graft run</code>.
    </Empty>
  );
}

function Pager({ page }: { page: Schemas["RunList"] }) {
  const [params, setParams] = useSearchParams();
  const { cursor, ...filters } = Object.fromEntries(params);
  function open(cursor: string | null) {
    setParams(cursor ? { ...filters, cursor } : filters);
    scrollTo(0, 0);
  }
  return (
    (cursor || page.next_cursor) && (
      <div className="row">
        <span className="grow muted">{plural(page.items.length, "run")} on this page</span>
        <Button disabled={!cursor} onClick={() => open(null)}>
          {filters.sort ? "First" : "Newest"}
        </Button>
        <Button disabled={!page.next_cursor} onClick={() => open(page.next_cursor)}>
          {filters.sort ? "Next" : "Older"}
        </Button>
      </div>
    )
  );
}

/** The searchable list of all runs, or of one flow's. */
export function RunList({ flow }: { flow?: string }) {
  const [params] = useSearchParams();
  const {
    name,
    where,
    search = "",
    since,
    until,
    sort,
    cursor,
    limit,
    hooks,
  } = Object.fromEntries(params) as RunFilter;
  const byStatus = statusFilter(params.get("status"));
  const query = useRuns(
    { ...byStatus, name: flow ?? name, where, search: useDebounced(search), since, until, sort, cursor, limit, hooks },
    params.get("range") ?? "",
  );
  const sortedAmong = query.data?.sorted_among;
  const [ids, setIds] = useState<string[]>([]);
  // Only visible runs count, so that an action never affects a run that a filter hides.
  const selected = (!query.error && query.data?.items.filter((run) => ids.includes(run.run_id))) || [];
  const select = (runs: Run[]) => setIds(runs.map((run) => run.run_id));
  return (
    <>
      <Filters byFlow={!flow} />
      {typeof sortedAmong === "number" && (
        <Notice tone="warning">
          Only the newest {plural(sortedAmong, "matching run")} were sorted. Narrow the time range to reach older ones.
        </Notice>
      )}
      {hasStatus(query.error, 400) ? (
        <Notice tone="danger">{query.error?.message}</Notice>
      ) : (
        <div className="runs-table" aria-busy={query.isPlaceholderData}>
          <Card flush>
            <Async query={query}>
              {({ items }) =>
                items.length ? (
                  <RunTable runs={items} selected={selected} onSelect={select} showFlow={!flow} />
                ) : (
                  <NoRuns />
                )
              }
            </Async>
          </Card>
        </div>
      )}
      {query.data && <Pager page={query.data} />}
      <BulkActions runs={selected} onClear={() => select([])} />
    </>
  );
}
