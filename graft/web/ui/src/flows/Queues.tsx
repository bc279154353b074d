import { Link } from "react-router";
import { Card, type Column, Duration, Stats, Table } from "../components";
import { formatCount } from "../lib/format";
import { flowUrl } from "../lib/urls";
import type { Queue } from "./queries";

export const describePeriod = (ms: number) => `last ${ms / 60_000} minutes`;

export const countFinished = (queue: Queue) => queue.succeeded + queue.failed + queue.cancelled;

export const queuedRunsUrl = (name: string) =>
  `/runs?${new URLSearchParams({ name, status: "unfinished", where: "queued", hooks: "true" })}`;

export const total = (queues: Queue[], count: (queue: Queue) => number) =>
  queues.reduce((sum, queue) => sum + count(queue), 0);

/** The combined figures of some flows' queues. */
export function QueueStats({ queues }: { queues: Queue[] }) {
  if (!queues[0]) return null;
  const period = queues[0].period_ms;
  const note = period ? describePeriod(period) : "not counted yet";
  const recent = (count: (queue: Queue) => number) => (period ? total(queues, count) : null);
  const times = queues.flatMap((queue) => queue.oldest_queued_at ?? []);
  const waiting = total(queues, (queue) => queue.waiting);
  return (
    <Stats
      items={[
        { label: "Queued", value: total(queues, (queue) => queue.queued), tone: "queued" },
        { label: "Oldest queued", value: times.length ? <Duration start={Math.min(...times)} /> : null },
        {
          label: "Running",
          value: total(queues, (queue) => queue.running),
          tone: "active",
          note: waiting ? `and ${formatCount(waiting)} waiting` : "",
        },
        { label: "Started", value: recent((queue) => queue.started), note },
        { label: "Finished", value: recent(countFinished), note },
        { label: "Failed", value: recent((queue) => queue.failed), tone: "danger", note },
      ]}
    />
  );
}

export function QueuedLink({ queue }: { queue?: Queue }) {
  if (!queue?.queued) return <span className="muted">0</span>;
  return (
    <Link className="link" to={queuedRunsUrl(queue.flow)} aria-label={`${queue.queued} queued in ${queue.flow}`}>
      {formatCount(queue.queued)}
    </Link>
  );
}

const countColumn = (title: string, count: (queue: Queue) => number): Column<Queue> => ({
  title,
  className: "end numeric",
  cell: (queue) => formatCount(count(queue)),
});

/** A table with a row for each flow, the longest queue first. */
export function QueueTable({ queues }: { queues: Queue[] }) {
  if (!queues[0]) return null;
  const period = queues[0].period_ms;
  return (
    <Card
      flush
      title="Runs by flow"
      actions={
        period > 0 && <span className="muted small">Started, finished and failed in the {describePeriod(period)}</span>
      }
    >
      <Table
        label="Runs by flow"
        rows={queues.toSorted((one, other) => other.queued - one.queued)}
        rowKey={(queue) => queue.flow}
        columns={[
          {
            title: "Flow",
            cell: ({ flow }) => (
              <Link className="name" to={flowUrl(flow)}>
                {flow}
              </Link>
            ),
          },
          { title: "Queued", className: "end numeric", cell: (queue) => <QueuedLink queue={queue} /> },
          { title: "Oldest", className: "end", cell: (queue) => <Duration start={queue.oldest_queued_at} /> },
          countColumn("Running", (queue) => queue.running),
          countColumn("Waiting", (queue) => queue.waiting),
          period > 0 && countColumn("Started", (queue) => queue.started),
          period > 0 && countColumn("Finished", countFinished),
          period > 0 && countColumn("Failed", (queue) => queue.failed),
        ]}
      />
    </Card>
  );
}
