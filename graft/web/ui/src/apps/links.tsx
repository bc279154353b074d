import { Link } from "react-router";
import { Badge } from "../components";
import { formatCount, plural } from "../lib/format";
import { appUrl } from "../lib/urls";
import "./apps.css";
import { hasWorker, useApp } from "./queries";

/** A release's name, which may be a whole commit hash. */
export function ReleaseName({ release }: { release: string }) {
  return (
    <span className="apps-release truncate" title={release}>
      {release}
    </span>
  );
}

interface RunCountProps {
  count: number;
  app: string;
  /** The release whose runs were counted. The default is all of them. */
  release?: string;
  parked?: boolean;
}

/** A number of unfinished or parked runs, which links to those runs. Like the count, the list includes hook runs. */
export function RunCount({ count, app, release, parked }: RunCountProps) {
  if (!count) return <span className="muted">0</span>;
  // The names of apps and releases cannot contain quotes.
  const where = [`app == '${app}'`, release && `release == '${release}'`, parked && "parked"].filter(Boolean);
  const filter = new URLSearchParams({ status: "unfinished", hooks: "true", where: where.join(" and ") });
  const label = `${plural(count, parked ? "parked run" : "unfinished run")} of ${release ?? app}`;
  return (
    <Link
      className={parked ? "apps-count toned" : "apps-count link"}
      data-tone={parked ? "danger" : undefined}
      aria-label={label}
      to={`/runs?${filter}`}
    >
      {formatCount(count)}
    </Link>
  );
}

interface AppLinkProps {
  app: string;
  release: string;
  /** Whether to warn if no worker can take the work. That of an earlier release moves to the current one. */
  needsWorker: boolean;
}

/** The app and release of a run or a flow. */
export function AppLink({ app: name, release, needsWorker }: AppLinkProps) {
  const app = useApp(needsWorker ? name : "");
  const isUnserved = app?.releases.every(
    (other) => !hasWorker(other) || ![release, app.current].includes(other.release),
  );
  return (
    <span className="apps-link row wrap">
      <span>
        App{" "}
        <Link className="link" to={appUrl(name)}>
          {name}
        </Link>
        , release <ReleaseName release={release} />
      </span>
      {isUnserved && <Badge tone="warning">No worker</Badge>}
    </span>
  );
}
