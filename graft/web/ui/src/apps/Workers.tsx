import { Unplug } from "lucide-react";
import type { Schemas } from "../api/client";
import { Async, Badge, Card, type Column, Empty, Table, Time } from "../components";
import { formatCount } from "../lib/format";
import { ReleaseName } from "./links";
import { useWorkers } from "./queries";

const COLUMNS: Column<Schemas["WorkerView"]>[] = [
  {
    title: "Worker",
    className: "apps-name",
    cell: (worker) => (
      <div className="row wrap">
        <strong>
          {worker.hostname}:{worker.pid}
        </strong>
        {Boolean(worker.queues?.length) && <span className="muted">Queues: {worker.queues?.join(", ")}</span>}
        {worker.is_leaving && <Badge tone="warning">Draining</Badge>}
        {Boolean(worker.abandoned_threads) && (
          <Badge tone="warning">Abandoned threads: {worker.abandoned_threads}</Badge>
        )}
      </div>
    ),
  },
  { title: "Release", cell: (worker) => <ReleaseName release={worker.release} /> },
  { title: "Member", className: "muted truncate wide-only", cell: (worker) => worker.member },
  { title: "Identity", className: "muted truncate wide-only", cell: (worker) => worker.identity || "–" },
  { title: "Connected", className: "end muted wide-only", cell: (worker) => <Time at={worker.since} /> },
  { title: "Running", className: "end numeric", cell: (worker) => formatCount(worker.running) },
];

export function Workers({ app }: { app: string }) {
  return (
    <Card flush title="Workers">
      <Async query={useWorkers()}>
        {({ items }) => (
          <Table
            label="Workers"
            rows={items.filter((worker) => worker.app === app)}
            rowKey={(_, index) => index}
            columns={COLUMNS}
            empty={<Empty icon={Unplug} title="No worker is connected" />}
          />
        )}
      </Async>
    </Card>
  );
}
