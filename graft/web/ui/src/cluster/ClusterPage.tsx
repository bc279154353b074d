import { useQuery } from "@tanstack/react-query";
import { Crown, Laptop } from "lucide-react";
import { api, type Schemas, unwrap } from "../api/client";
import { LIVE } from "../api/queries";
import { Async, Badge, Card, type Column, Empty, Notice, Page, Stats, Table } from "../components";
import { useQueues } from "../flows/queries";
import { QueueTable, total } from "../flows/Queues";
import { formatBytes, formatCost, formatCount, humanize } from "../lib/format";
import { Regions } from "./Regions";
import { Resources } from "./Resources";
import { Standbys } from "./Standbys";
import { Usage } from "./Usage";

type Member = Schemas["ClusterMember"];

function health({ live, draining }: Member) {
  if (live === null) return <Badge>Unknown</Badge>;
  if (!live) return <Badge tone="danger">Down</Badge>;
  return draining ? <Badge tone="warning">Draining</Badge> : <Badge tone="success">Live</Badge>;
}

function slots({ used, slots }: Member) {
  return <Usage used={used["*"] ?? Object.values(used).reduce((sum, count) => sum + count, 0)} limit={slots["*"]} />;
}

const asUnknown = (member: Member): Member => ({ ...member, live: null, is_leader: false, lag: null });

const hasRegions = (members: Member[]) => members.some(({ region }) => region);

const memberColumns = (members: Member[]): (Column<Member> | false)[] => [
  {
    title: "Member",
    cell: ({ id, is_leader }) => (
      <div className="row">
        <strong>{id}</strong>
        {is_leader && (
          <Badge tone="active">
            <Crown />
            Leader
          </Badge>
        )}
      </div>
    ),
  },
  { title: "Health", cell: health },
  { title: "Role", cell: ({ role }) => humanize(role) },
  hasRegions(members) && { title: "Region", className: "truncate", cell: ({ region }) => region || "–" },
  { title: "Address", className: "muted", cell: ({ address }) => <code>{address}</code> },
  { title: "Slots in use", cell: slots },
  {
    title: "Labels",
    cell: ({ zone, labels }) => (
      <div className="row wrap">
        {Object.entries({ ...(zone && { zone }), ...labels }).map(([name, value]) => (
          <Badge key={name}>
            {name}={value}
          </Badge>
        ))}
      </div>
    ),
  },
  members.some(({ hourly_cost }) => hourly_cost) && {
    title: "Hourly cost",
    className: "end numeric",
    cell: ({ hourly_cost }) => (hourly_cost ? formatCost(hourly_cost) : "–"),
  },
  { title: "Lag (entries)", className: "end numeric", cell: ({ lag }) => (lag === null ? "–" : formatCount(lag)) },
];

const EXECUTORS: Column<Schemas["ClusterExecutor"]>[] = [
  { title: "Name", cell: ({ name }) => <strong>{name}</strong> },
  { title: "Available on", cell: ({ members }) => members.join(", ") || <Badge tone="danger">No live member</Badge> },
];

function Members({
  status,
  members,
  queued,
}: {
  status: Schemas["ClusterHealth"];
  members: Member[];
  queued?: number;
}) {
  return (
    <>
      {status.warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          {warning}
        </Notice>
      ))}
      <Stats
        items={[
          { label: "Leader", value: status.leader },
          { label: "Active runs", value: formatCount(status.live_runs) },
          { label: "Queued runs", value: queued },
          { label: "Store size", value: formatBytes(status.store_used_bytes) },
        ]}
      />
      <Card
        flush
        title="Members"
        actions={
          <span className="muted small">
            Term {status.term} · commit index {formatCount(status.commit)}
          </span>
        }
      >
        <Table label="Members" rows={members} rowKey={({ id }) => id} columns={memberColumns(members)} />
      </Card>
      <Standbys members={members} />
      {status.has_quorum && hasRegions(members) && <Regions members={members} />}
    </>
  );
}

export function ClusterPage() {
  const query = useQuery({ ...LIVE, queryKey: ["cluster"], queryFn: () => unwrap(api.GET("/api/v1/cluster")) });
  // The last response stays visible during an outage, but says nothing about the present.
  const isStale = !!query.error;
  const known = query.data?.status;
  const status = known && isStale ? { ...known, leader: null } : known;
  // Like the resources, the queues cannot be read without a quorum.
  const queues = useQueues({ enabled: !!query.data?.resources })?.filter((queue) => queue.queued);
  const queued = queues && query.data?.resources ? total(queues, (queue) => queue.queued) : undefined;
  return (
    <Page
      title="Cluster"
      subtitle={status && `${status.name}, as seen by member ${status.member} · Graft ${status.graft_version}`}
      badge={
        status && isStale ? (
          <Badge>Unknown</Badge>
        ) : (
          status && (
            <Badge tone={status.has_quorum ? "success" : "danger"}>
              {status.has_quorum ? "Has quorum" : "No quorum"}
            </Badge>
          )
        )
      }
    >
      <Async query={query}>
        {({ members, resources, executors }) => (
          <>
            {status && <Members status={status} members={isStale ? members.map(asUnknown) : members} queued={queued} />}
            {resources && <QueueTable queues={queues ?? []} />}
            <Resources resources={resources} />
            {!status && (
              <Card flush>
                <Empty icon={Laptop} title="Local data directory">
                  There are no members to show. Try a three-member cluster with <code>graft dev</code>.
                </Empty>
              </Card>
            )}
            {status && (
              <Card flush title="Executors">
                <Table
                  label="Executors"
                  rows={executors}
                  rowKey={({ name }) => name}
                  columns={EXECUTORS}
                  empty={<p className="card-body muted">No executors are configured. Steps run on the members.</p>}
                />
              </Card>
            )}
          </>
        )}
      </Async>
    </Page>
  );
}
