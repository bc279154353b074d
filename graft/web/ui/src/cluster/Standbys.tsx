import type { Schemas } from "../api/client";
import { Badge, Card, type Column, Table } from "../components";
import { formatCount, formatDuration } from "../lib/format";

type Member = Schemas["ClusterMember"];

function measurement(
  title: string,
  key: "lag" | "lag_seconds" | "missing_files",
  format = formatCount,
): Column<Member> {
  return {
    title,
    className: "end numeric",
    cell: ({ [key]: value }) => (value === null ? <Badge>Unknown</Badge> : format(value)),
  };
}

const COLUMNS: Column<Member>[] = [
  { title: "Member", cell: ({ id }) => <strong>{id}</strong> },
  { title: "Region", className: "truncate", cell: ({ region }) => region || "–" },
  measurement("Lag", "lag_seconds", (seconds) => formatDuration(seconds * 1000)),
  measurement("Missing entries", "lag"),
  measurement("Missing files", "missing_files"),
];

export function Standbys({ members }: { members: Member[] }) {
  const standbys = members.filter(({ role }) => role === "standby");
  return (
    standbys.length > 0 && (
      <Card flush title="Standbys">
        <Table label="Standbys" rows={standbys} rowKey={({ id }) => id} columns={COLUMNS} />
      </Card>
    )
  );
}
