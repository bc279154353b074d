import { useQuery } from "@tanstack/react-query";
import { api, type Schemas, unwrap } from "../api/client";
import { hasStatus, isOutage } from "../api/errors";
import { LIVE } from "../api/queries";
import { Badge, Card, type Column, Loading, Message, Table, type Tone } from "../components";
import { humanize } from "../lib/format";

const POLL_MS = 15_000; // a report can take seconds
const TONES: Record<string, Tone> = { survives: "success", survive: "success", lost: "danger", at_risk: "danger" };

const verdict = (name: string) => <Badge tone={TONES[name] ?? "warning"}>{humanize(name)}</Badge>;

const columns = ({
  leader_region,
  losses = [],
}: Schemas["RegionReport"]): (Column<Schemas["RegionLoss"]> | false)[] => [
  {
    title: "Region",
    cell: ({ region }) => (
      <div className="row">
        <strong className="truncate">{region}</strong>
        {region === leader_region && <Badge tone="active">Preferred for leader</Badge>}
      </div>
    ),
  },
  { title: "Members", cell: ({ members }) => members.join(", ") },
  { title: "Quorum if lost", cell: ({ quorum }) => verdict(quorum) },
  { title: "Blobs if lost", cell: ({ blobs }) => verdict(blobs) },
  losses.some(({ notes }) => notes?.length) && {
    title: "Notes",
    className: "muted sentences",
    cell: ({ notes }) =>
      notes?.map((note) => (
        <p key={note}>
          <Message text={note} />
        </p>
      )),
  },
];

/** The effect of losing each region. A report is discarded when the members change or a refresh fails. */
export function Regions({ members }: { members: Schemas["ClusterMember"][] }) {
  const { data, error } = useQuery({
    queryKey: ["regions", members.map(({ id, region, role, live }) => [id, region, role, live])],
    queryFn: () => unwrap(api.GET("/api/v1/cluster/regions")),
    refetchInterval: ({ state }) =>
      isOutage(state.error) ? LIVE.refetchInterval : !hasStatus(state.error, 403) && POLL_MS,
    gcTime: 0,
  });
  if (hasStatus(error, 403)) return null; // the report needs a cluster-wide role
  return (
    <Card flush title="Regions">
      {error ? (
        <p className="card-body muted">Region losses were not checked: {error.message}</p>
      ) : data ? (
        <Table label="Regions" rows={data.losses ?? []} rowKey={({ region }) => region} columns={columns(data)} />
      ) : (
        <Loading rows={2} />
      )}
    </Card>
  );
}
