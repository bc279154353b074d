import { Link } from "react-router";
import type { Schemas } from "../api/client";
import { Card, type Column, ErrorState, Notice, Table, Time } from "../components";
import { isOutage } from "../api/errors";
import { formatCount } from "../lib/format";
import { flowUrl, runUrl } from "../lib/urls";
import { ReleaseName } from "./links";
import { type App, hasWorker, useStrandedWork } from "./queries";

const COLUMNS: Column<Schemas["StrandedWork"]>[] = [
  {
    title: "Flow",
    className: "apps-name",
    cell: ({ flow, step }) => (
      <>
        <Link className="name" to={flowUrl(flow)}>
          {flow}
        </Link>
        {step && (
          <div className="muted small">
            at the step <code>{step}</code>
          </div>
        )}
      </>
    ),
  },
  { title: "Release", className: "wide-only", cell: ({ release }) => <ReleaseName release={release} /> },
  {
    title: "Runs",
    className: "apps-name",
    cell: ({ run_id, runs }) => (
      <>
        <Link className="link" to={runUrl(run_id)}>
          {run_id}
        </Link>
        {runs > 1 && ` and ${formatCount(runs - 1)} more`}
      </>
    ),
  },
  { title: "Since", className: "end muted apps-since", cell: ({ since }) => <Time at={since} /> },
];

/** Why work waits, and what to start. A run whose release has no worker continues on the current release. */
function Remedy({ app }: { app: App }) {
  return (
    <Notice tone="warning">
      {app.current ? (
        <>
          The current release, <ReleaseName release={app.current} />, lost its last worker{" "}
          <Time at={app.vacant_since} />.
        </>
      ) : (
        "No worker of this app has ever connected."
      )}{" "}
      Start a process that enters the app {app.name}, or run <code>graft worker MODULE:APP</code>.
      {app.waiting_release ? (
        <>
          {" "}
          Or choose a release that has a worker, with{" "}
          <code>
            graft release {app.name} {app.waiting_release}
          </code>
          .
        </>
      ) : (
        app.current &&
        app.releases.some(hasWorker) &&
        " Otherwise, a release that has a worker becomes current after 30 seconds."
      )}
    </Notice>
  );
}

/** The work that waits for a worker of an app to connect. */
export function StrandedWork({ app }: { app: App }) {
  const { data, error, refetch } = useStrandedWork(app.name);
  return (
    <>
      {!app.current || app.vacant_since ? (
        <Remedy app={app} />
      ) : (
        data?.problem && <Notice tone="warning">{data.problem}</Notice>
      )}
      {error && !isOutage(error) && <ErrorState error={error} retry={refetch} />}
      {!!data?.items.length && (
        <Card flush title="Waiting for a worker">
          <Table label="Waiting for a worker" rows={data.items} rowKey={(_, index) => index} columns={COLUMNS} />
          {data.total > data.items.length && (
            <p className="apps-note muted small">
              These are the {formatCount(data.items.length)} of {formatCount(data.total)} steps that have waited
              longest.
            </p>
          )}
        </Card>
      )}
    </>
  );
}
