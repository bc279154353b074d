import { Layers } from "lucide-react";
import { Link } from "react-router";
import type { Schemas } from "../api/client";
import { Badge, Card, type Column, Empty, Table } from "../components";
import { formatBytes, formatCount, humanize } from "../lib/format";
import { runUrl } from "../lib/urls";
import { Usage } from "./Usage";

type Resource = Schemas["ResourceView"];

/** Format an amount. Machines count memory in bytes, and CPUs in thousandths. */
function formatAmount({ kind, name }: Resource, amount: number) {
  const unit = kind === "machine" && name.split("/").at(-1);
  return unit === "memory" ? formatBytes(amount) : formatCount(unit === "cpu" ? amount / 1000 : amount);
}

function Holders({ holders = [] }: Pick<Resource, "holders">) {
  const runIds = new Set(holders.map((holder) => holder.split("/")[0]!));
  return (
    <div className="row wrap">
      {[...runIds].map((id) => (
        <Link key={id} to={runUrl(id)}>
          {id}
        </Link>
      ))}
    </div>
  );
}

const COLUMNS: Column<Resource>[] = [
  { title: "Name", cell: ({ name }) => <strong>{name}</strong> },
  { title: "Kind", className: "muted", cell: ({ kind, rate }) => humanize(kind) + (rate ? `, ${rate}` : "") },
  {
    title: "In use",
    cell: (resource) => (
      <Usage used={resource.used} limit={resource.limit} format={(amount) => formatAmount(resource, amount)} />
    ),
  },
  {
    title: "Queue",
    className: "muted",
    cell: ({ waiting }) => (waiting ? <Badge tone="warning">{formatCount(waiting)} waiting</Badge> : "Empty"),
  },
  { title: "Held by", cell: ({ holders }) => <Holders holders={holders} /> },
];

export function Resources({ resources }: { resources: Resource[] | null }) {
  return (
    <Card flush title="Pools and queues">
      <Table
        label="Pools and queues"
        rows={resources ?? []}
        rowKey={({ kind, name }) => `${kind} ${name}`}
        columns={COLUMNS}
        empty={
          <Empty
            icon={Layers}
            title={resources ? "No pools or concurrency keys are in use" : "Unavailable without a quorum"}
          />
        }
      />
    </Card>
  );
}
