import { formatCount } from "../lib/format";

export function Usage({
  used,
  limit,
  format = formatCount,
}: {
  used: number;
  limit?: number | null;
  format?: (amount: number) => string;
}) {
  if (!limit) return format(used);
  return (
    <div className="row numeric">
      <div className="meter" data-tone={used >= limit ? "warning" : "active"}>
        <div style={{ width: `${(100 * used) / limit}%` }} />
      </div>
      {format(used)} / {format(limit)}
    </div>
  );
}
