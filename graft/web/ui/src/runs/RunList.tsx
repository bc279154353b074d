import { ListChecks, RotateCw, SearchX } from "lucide-react";
import { useState } from "react";
import { useSearchParams } from "react-router";
import type { Schemas } from "../api/client";
import { hasStatus } from "../api/errors";
import { useCanWrite } from "../api/session";
import { Async, Badge, Button, Card, Empty, Notice, shownStatus, StatusBadge, Table, Time } from "../components";
import { formatCost, formatCount, formatDuration, plural } from "../lib/format";
import { useDebounced, useUrlPaging } from "../lib/search";
import { isFinal, isRetryable } from "../lib/statuses";
import { BulkActions, CancelMatchingButton } from "./BulkActions";
import { Details, Params, RunName, TenantLink } from "./cells";
import { Filters } from "./Filters";
import { type RunFilter, startOfRange, statusFilter, useRuns } from "./queries";
import type { RetryFilter } from "./retry/matching";
import { RetryMatchingDialog } from "./retry/RetryMatchingDialog";
import "./runs.css";

type Run = Schemas["ListedRun"];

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
              <RunName run={run} showFlow={showFlow} />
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
        runs.some((run) => run.tenant) && {
          title: "Tenant",
          className: "truncate wide-only",
          cell: ({ tenant }) => tenant && <TenantLink keepsFilters tenant={tenant} />,
        },
        runs.some((run) => Object.keys(run.params).length) && {
          title: "Params",
          className: "fill wide-only",
          cell: (run) => <Params params={run.params} />,
        },
        { title: "Details", className: "fill wide-only", cell: (run) => <Details run={run} /> },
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
    >
      {params.has("search") && "Search matches whole words, such as an order number."}
    </Empty>
  ) : (
    <Empty icon={ListChecks} title="No runs yet">
      Start one from a flow's page, or with <code>graft run</code>.
    </Empty>
  );
}

function Pager({ page: { items, next_cursor: next } }: { page: Schemas["RunList"] }) {
  const isSorted = useSearchParams()[0].has("sort");
  const { cursors, cursor, setCursors } = useUrlPaging();
  if (!cursor && !next) return items.length > 0 && <p className="muted">{plural(items.length, "run")}</p>;
  return (
    <div className="row wrap">
      <span className="grow muted">
        {plural(items.length, "run")} on page {cursors.length + 1}
      </span>
      <Button disabled={!cursor} onClick={() => setCursors([])}>
        {isSorted ? "First" : "Newest"}
      </Button>
      <Button disabled={!cursor} onClick={() => setCursors(cursors.slice(0, -1))}>
        {isSorted ? "Previous" : "Newer"}
      </Button>
      <Button disabled={!next} onClick={() => next && next !== cursor && setCursors([...cursors, next])}>
        {isSorted ? "Next" : "Older"}
      </Button>
    </div>
  );
}

/** Return the filter of the list for a JSON body, which does not convert the strings of the page's address. */
const toRetryFilter = ({ since, until, hooks, ...filter }: RetryFilter, status: string | null): RetryFilter => ({
  ...filter,
  status: (status || undefined) as RetryFilter["status"],
  since: since ? Number(since) : undefined,
  until: until ? Number(until) : undefined,
  hooks: String(hooks) === "true",
});

/** The searchable list of all runs, or of one flow's. */
export function RunList({ flow }: { flow?: string }) {
  const [params] = useSearchParams();
  const { name, queue, error_type, where, search, since, until, hooks, sort, cursor, limit } = Object.fromEntries(
    params,
  ) as RunFilter;
  const status = params.get("status");
  const range = params.get("range") ?? "";
  const words = useDebounced(search ?? "");
  const tenant = useDebounced(params.get("tenant") ?? "") || undefined;
  const filter = { name: flow ?? name, queue, tenant, error_type, where, search: words, since, until, hooks };
  const query = useRuns({ ...filter, ...statusFilter(status), sort, cursor, limit }, range);
  const runs = (!query.error && query.data?.items) || [];
  const canRetry = useCanWrite() && (!status || isRetryable(status));
  // The filter is fixed when the dialog opens, and the dialog stays while the retried runs leave the list.
  const [retryFilter, setRetryFilter] = useState<RetryFilter>();
  const retryButton = canRetry && (
    <Button
      icon={RotateCw}
      disabled={!runs.length || query.isPlaceholderData}
      onClick={() => setRetryFilter(toRetryFilter({ ...filter, since: startOfRange(filter, range) }, status))}
    >
      Retry all matching
    </Button>
  );
  const sortedAmong = query.data?.sorted_among;
  const [ids, setIds] = useState<string[]>([]);
  // Only visible runs count, so that an action never affects a run that a filter hides.
  const selected = runs.filter((run) => ids.includes(run.run_id));
  const select = (runs: Run[]) => setIds(runs.map((run) => run.run_id));
  return (
    <>
      <Filters
        flow={flow}
        errorTypes={runs.map((run) => run.error_type)}
        tenants={runs.map((run) => run.tenant).filter(Boolean)}
        action={
          <>
            {retryButton}
            {tenant && (!status || !isFinal(status)) && (
              <CancelMatchingButton filter={{ ...filter, ...statusFilter(status) }} range={range} />
            )}
          </>
        }
      />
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
      {retryFilter && (
        <RetryMatchingDialog
          title="Retry all matching runs"
          filter={retryFilter}
          onClose={() => setRetryFilter(undefined)}
        />
      )}
    </>
  );
}
