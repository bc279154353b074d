import { useState } from "react";
import { Usage } from "../cluster/Usage";
import { Badge, Button, Card, type Column, Duration, Table, Time } from "../components";
import { formatCount, plural } from "../lib/format";
import { ReleaseName, RunCount } from "./links";
import { type App, hasWorker, type Release, useWorkers } from "./queries";

function columnsOf(app: App, workers: string[] | undefined): Column<Release>[] {
  return [
    {
      title: "Release",
      className: "apps-name",
      cell: (release) => (
        <div className="row wrap">
          <strong>
            <ReleaseName release={release.release} />
          </strong>
          {release.release === app.current && (
            <>
              <Badge tone="active">Current</Badge>
              <span className="muted small">
                for <Duration start={app.current_since} />
              </span>
            </>
          )}
          {release.release === app.candidate && <Badge tone="neutral">Candidate</Badge>}
          {release.is_withdrawn && <Badge tone="warning">Withdrawn</Badge>}
        </div>
      ),
    },
    { title: "Share", className: "end numeric", cell: ({ percent }) => `${percent ?? 0}%` },
    {
      title: "First seen",
      className: "muted wide-only",
      cell: (release) => (release.registered_at ? <Time at={release.registered_at} /> : "Never"),
    },
    {
      title: "Workers",
      className: "end numeric wide-only",
      cell: ({ release }) => workers?.filter((other) => other === release).length ?? "–",
    },
    {
      title: "Running steps",
      className: "wide-only",
      cell: (release) => {
        if (hasWorker(release)) return <Usage used={release.running_steps} limit={release.max_steps} />;
        // It is normal for an earlier release to have no worker.
        return <Badge tone={release.release === app.current ? "warning" : "neutral"}>No worker</Badge>;
      },
    },
    {
      title: "Unfinished",
      className: "end numeric",
      cell: ({ live_runs, release }) => <RunCount count={live_runs} app={app.name} release={release} />,
    },
    {
      title: "Finished",
      className: "end numeric wide-only",
      cell: (release) => formatCount(release.finished_runs ?? 0),
    },
    { title: "Failed", className: "end numeric", cell: (release) => formatCount(release.failed_runs ?? 0) },
    {
      title: "Parked",
      className: "end numeric",
      cell: ({ parked_runs, release }) => <RunCount parked count={parked_runs} app={app.name} release={release} />,
    },
  ];
}

/** The releases that are current, the candidate or have workers or runs, and the others on request. */
export function Releases({ app }: { app: App }) {
  const [showsAll, setShowsAll] = useState(false);
  const workers = useWorkers().data?.items.flatMap((worker) => (worker.app === app.name ? [worker.release] : []));
  const inUse = app.releases.filter(
    (release) => [app.current, app.candidate].includes(release.release) || hasWorker(release) || release.live_runs,
  );
  const unused = app.releases.length - inUse.length;
  const toggle = unused > 0 && (
    <Button small onClick={() => setShowsAll(!showsAll)}>
      {showsAll ? "Hide" : "Show"} {plural(unused, "unused release")}
    </Button>
  );
  return (
    <Card flush title="Releases" actions={toggle}>
      <Table
        label="Releases"
        rows={showsAll ? app.releases : inUse}
        rowKey={({ release }) => release}
        columns={columnsOf(app, workers)}
      />
      {app.releases.some((release) => release.parked_runs) && (
        <p className="apps-note muted small">
          A run parks if its release cannot continue it. It is tried again as soon as a worker of another release
          connects. The inbox says what each one needs.
        </p>
      )}
    </Card>
  );
}
