import type { ReactNode } from "react";
import { Link } from "react-router";
import type { Schemas } from "../api/client";
import { Badge, Card, ReasonText, shownStatus, StatusIcon, Time } from "../components";
import { formatCount, formatDuration } from "../lib/format";
import { isFinal } from "../lib/statuses";
import { runUrl } from "../lib/urls";
import { runDetails } from "../runs/cells";
import "./overview.css";

export interface Entry {
  to: string;
  status: string;
  title: ReactNode;
  /** What `detail` is about, unless the title says so. */
  subject?: string;
  detail: string;
  /** True if `detail` is a line of a command's output, which is shown as it is. */
  isOutput?: boolean;
  badge?: ReactNode;
  aside: ReactNode;
}

export const runEntry = (run: Schemas["RunRow"]): Entry => ({
  to: runUrl(run.run_id),
  status: shownStatus(run),
  title: run.name,
  subject: run.run_id,
  detail: run.error_line || runDetails(run),
  isOutput: !!run.error_line,
  badge: run.tolerated > 0 && <Badge tone="warning">{formatCount(run.tolerated)} failed</Badge>,
  aside: isFinal(run.status) ? <Time at={run.ended_at} /> : formatDuration(run.took_ms),
});

export function EntryRow({ entry, action }: { entry: Entry; action?: ReactNode }) {
  const { subject = "", detail } = entry;
  const lead = subject && detail ? `${subject} · ` : subject;
  return (
    <div className="entry overview-entry row" data-row>
      <Link className="row grow" to={entry.to}>
        <StatusIcon status={entry.status} />
        <div className="grow">
          <div className="row">
            <strong className="truncate">{entry.title}</strong>
            {entry.badge}
          </div>
          <div className="muted small truncate" title={lead + detail}>
            {lead}
            {entry.isOutput ? detail : <ReasonText text={detail} />}
          </div>
        </div>
        <span className="muted small numeric">{entry.aside}</span>
      </Link>
      {action}
    </div>
  );
}

export function ViewAll({ to }: { to: string }) {
  return (
    <Link className="muted small" to={to}>
      View all
    </Link>
  );
}

interface PanelProps {
  title: string;
  entries: Entry[];
  total?: number;
  all?: string;
  /** The text for an empty list. Without one, an empty panel is hidden. */
  empty?: string;
}

export function Panel({ title, entries, total = 0, all, empty }: PanelProps) {
  if (!entries.length && !empty) return null;
  return (
    <Card flush title={title} actions={all && <ViewAll to={all} />}>
      {entries.map((entry, index) => (
        <EntryRow key={index} entry={entry} />
      ))}
      {total > entries.length && <p className="entry muted">and {formatCount(total - entries.length)} more</p>}
      {!entries.length && <p className="card-body muted">{empty}</p>}
    </Card>
  );
}
