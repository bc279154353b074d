import { ListChecks, SearchX } from "lucide-react";
import { useState } from "react";
import { Link, useSearchParams } from "react-router";
import type { Schemas } from "../api/client";
import { hasStatus } from "../api/errors";
import { useCanWrite } from "../api/session";
import { Async, Button, Card, Empty, Notice, StatusBadge, Table, Time } from "../components";
import { formatCost, formatDuration, plural } from "../lib/format";
import { useDebounced } from "../lib/search";
import { flowUrl, runUrl } from "../lib/urls";
import { BulkActions } from "./BulkActions";
import { Filters } from "./Filters";
import { type RunFilter, useRuns } from "./queries";

type Run = Schemas["RunRow"];

export const runDetails = (run: Run) => run.waiting || run.paused || run.reason.replace(/^a step failed: /, "");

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
          cell: (run) => (
            <Link className="name truncate" to={runUrl(run.run_id)}>
              {run.run_id}
            </Link>
          ),
        },
        { title: "Status", cell: (run) => <StatusBadge status={run.status} /> },
        showFlow && {
          title: "Flow",
          className: "wide-only truncate",
          cell: (run) => <Link to={flowUrl(run.name)}>{run.name}</Link>,
        },
        {
          title: "Details",
          className: "fill truncate muted wide-only",
          cell: (run) => <span title={runDetails(run)}>{runDetails(run)}</span>,
        },
        { title: "Started", className: "end muted", cell: (run) => <Time at={run.started_at} /> },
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
          Newest
        </Button>
        <Button disabled={!page.next_cursor} onClick={() => open(page.next_cursor)}>
          Older
        </Button>
      </div>
    )
  );
}

/** The searchable list of all runs, or of one flow's. */
export function RunList({ flow }: { flow?: string }) {
  const [params] = useSearchParams();
  const { name, status, where, search = "", cursor, limit } = Object.fromEntries(params) as RunFilter;
  const byStatus = params.get("status") === "unfinished" ? { live: true } : { status };
  const query = useRuns({ ...byStatus, name: flow ?? name, where, search: useDebounced(search), cursor, limit });
  const [ids, setIds] = useState<string[]>([]);
  // Only visible runs count, so that an action never affects a run that a filter hides.
  const selected = (!query.error && query.data?.items.filter((run) => ids.includes(run.run_id))) || [];
  const select = (runs: Run[]) => setIds(runs.map((run) => run.run_id));
  return (
    <>
      <Filters byFlow={!flow} />
      {hasStatus(query.error, 400) ? (
        <Notice tone="danger">{query.error?.message}</Notice>
      ) : (
        <div aria-busy={query.isPlaceholderData}>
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
