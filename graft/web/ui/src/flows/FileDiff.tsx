import { useQuery } from "@tanstack/react-query";
import { api, type Schemas, unwrap } from "../api/client";
import { Async } from "../components";
import { formatCount } from "../lib/format";
import "./versions.css";

const TONES = { added: "success", removed: "danger", same: undefined, gap: "neutral" } as const;
const SIGNS = { added: "+", removed: "-", same: "", gap: "⋯" } as const;

function Lines({ path, lines, is_truncated }: Schemas["FileDiff"]) {
  if (!lines) return <p className="muted">This file is binary or too large to compare.</p>;
  if (!lines.length) return <p className="muted">No lines differ.</p>;
  return (
    <>
      <div className="file-diff scroll" tabIndex={0}>
        <table className="mono" aria-label={`Changes in ${path}`}>
          <tbody>
            {lines.map(({ change, old: before, new: after, text }, index) => (
              <tr key={index} data-tone={TONES[change]}>
                <td>{before}</td>
                <td>{after}</td>
                <td>{SIGNS[change]}</td>
                <td>{text}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {is_truncated && <p className="muted small">Only the first {formatCount(lines.length)} lines are shown.</p>}
    </>
  );
}

export function FileDiff({ name, ...query }: { name: string; path: string; version: number; against: number }) {
  const diff = useQuery({
    queryKey: ["diff", name, query],
    queryFn: () => unwrap(api.GET("/api/v1/flows/{name}/diff", { params: { path: { name }, query } })),
  });
  return <Async query={diff}>{(loaded) => <Lines {...loaded} />}</Async>;
}
