import { Play, SearchX, Workflow } from "lucide-react";
import { Link } from "react-router";
import type { Schemas } from "../api/client";
import {
  Async,
  Badge,
  Card,
  type Column,
  DialogButton,
  Empty,
  Page,
  SearchBox,
  shownStatus,
  StatusIcon,
  Table,
  Time,
  toneOf,
} from "../components";
import { formatCount } from "../lib/format";
import { useQueryParam } from "../lib/search";
import { flowUrl, runUrl } from "../lib/urls";
import { describeRun } from "./Grid";
import { type Queue, useFlows, useQueues } from "./queries";
import { countFinished, describePeriod, QueuedLink } from "./Queues";
import { lacksScheduler } from "./Schedules";
import { StartDialog } from "./StartDialog";
import { VersionBadge } from "./Versions";

type Row = Schemas["FlowRow"] & { queue?: Queue };

/** The orders other than by name. The flow with the highest value comes first. */
const ORDERS = new Map<string, { label: string; value: (queue: Queue) => number }>([
  ["queued", { label: "Most queued", value: (queue) => queue.queued }],
  ["finished", { label: "Most finished", value: countFinished }],
  ["failed", { label: "Most failed", value: (queue) => queue.failed }],
]);

const columns = (hasCounts: boolean): (Column<Row> | false)[] => [
  {
    title: "Flow",
    className: "fill",
    cell: (flow) => (
      <>
        <Link className="name truncate" to={flowUrl(flow.name)}>
          {flow.name}
        </Link>
        <div className="muted small truncate">{flow.deployment?.doc}</div>
      </>
    ),
  },
  { title: "Version", className: "wide-only", cell: (flow) => <VersionBadge deployment={flow.deployment} /> },
  hasCounts && {
    title: "Queued",
    className: "end numeric wide-only",
    cell: ({ queue }) => <QueuedLink queue={queue} />,
  },
  hasCounts && {
    title: "Finished",
    className: "end numeric wide-only",
    cell: ({ queue }) => formatCount(queue ? countFinished(queue) : 0),
  },
  hasCounts && {
    title: "Failed",
    className: "end numeric wide-only",
    cell: ({ queue }) => (queue?.failed ? <Badge tone="danger">{formatCount(queue.failed)}</Badge> : 0),
  },
  {
    title: "Recent runs",
    className: "wide-only",
    cell: (flow) => (
      <div className="history row">
        {flow.recent_runs.toReversed().map((run) => (
          <Link
            key={run.run_id}
            to={runUrl(run.run_id)}
            tabIndex={-1}
            title={describeRun(run)}
            data-tone={toneOf(shownStatus(run))}
            data-has-failures={run.tolerated > 0}
          />
        ))}
      </div>
    ),
  },
  {
    title: "Last run",
    cell: ({ last_run: run }) =>
      run ? (
        <Link className="row" to={runUrl(run.run_id)}>
          <StatusIcon status={shownStatus(run)} />
          <Time at={run.started_at} />
        </Link>
      ) : (
        <span className="muted">Never</span>
      ),
  },
  {
    title: "Next run",
    className: "wide-only",
    cell: (flow) =>
      !flow.next_at && flow.schedules.some((schedule) => schedule.paused) ? (
        <Badge tone="warning">Paused</Badge>
      ) : !flow.next_at && flow.schedules.some((schedule) => schedule.problem) ? (
        <Badge tone="danger">Cannot start</Badge>
      ) : flow.schedules.some(lacksScheduler) ? (
        <Badge tone="warning">No scheduler</Badge>
      ) : (
        <Time isDue at={flow.next_at} />
      ),
  },
  {
    title: "Actions",
    header: <span className="sr-only">Actions</span>,
    className: "end",
    cell: ({ name, deployment }) =>
      deployment && (
        <DialogButton
          small
          icon={Play}
          aria-label={`Start ${name}`}
          dialog={(onClose) => <StartDialog name={name} onClose={onClose} />}
        >
          Start
        </DialogButton>
      ),
  },
];

export function FlowsPage() {
  const [search, setSearch] = useQueryParam("search", { replace: true });
  const [sort, setSort] = useQueryParam("sort");
  const queues = useQueues() ?? [];
  const period = queues[0]?.period_ms ?? 0;
  const queueOf = new Map(queues.map((queue) => [queue.flow, queue]));
  const rank = ({ queue }: Row) => (queue && ORDERS.get(sort)?.value(queue)) ?? 0;
  const matches = (flow: Schemas["FlowRow"]) =>
    `${flow.name} ${flow.deployment?.doc ?? ""}`.toLowerCase().includes(search.toLowerCase());
  const empty = search ? (
    <Empty icon={SearchX} title="No matching flows" />
  ) : (
    <Empty icon={Workflow} title="No flows yet">
      Deploy one with <code>graft deploy flow.toml</code>.
    </Empty>
  );
  return (
    <Page
      title="Flows"
      subtitle={period > 0 && `Finished and failed runs are those of the ${describePeriod(period)}.`}
      actions={
        <div className="row">
          {period > 0 && (
            <select aria-label="Sort" value={sort} onChange={(event) => setSort(event.target.value)}>
              <option value="">By name</option>
              {[...ORDERS].map(([order, { label }]) => (
                <option key={order} value={order}>
                  {label}
                </option>
              ))}
            </select>
          )}
          <SearchBox
            aria-label="Search flows"
            placeholder="Search flows"
            value={search}
            onChange={(event) => setSearch(event.target.value)}
          />
        </div>
      }
    >
      <Card flush>
        <Async query={useFlows()}>
          {(flows) => (
            <Table
              label="Flows"
              rows={flows
                .filter(matches)
                .map((flow) => ({ ...flow, queue: queueOf.get(flow.name) }))
                .sort((one, other) => rank(other) - rank(one))}
              rowKey={(flow) => flow.name}
              columns={columns(period > 0)}
              empty={empty}
            />
          )}
        </Async>
      </Card>
    </Page>
  );
}
