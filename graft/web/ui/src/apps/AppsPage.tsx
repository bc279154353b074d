import { Boxes } from "lucide-react";
import { Link } from "react-router";
import { Async, Badge, Card, Code, type Column, Empty, Page, Table } from "../components";
import { formatCount, plural } from "../lib/format";
import { appUrl } from "../lib/urls";
import { ReleaseName, RunCount } from "./links";
import { type App, hasWorker, useApps, useWorkers } from "./queries";

const EXAMPLE = `# flows.py
import graft

app = graft.App("shop")


@app.flow
async def order(item: str) -> None: ...`;

const total = (app: App, key: "live_runs" | "parked_runs" | "steps_without_worker") =>
  app.releases.reduce((sum, release) => sum + release[key], 0);

/** Whether an app's work has workers. New runs need one of the current release. */
export function AppStatus({ app }: { app: App }) {
  const steps = total(app, "steps_without_worker");
  if (steps) return <Badge tone="warning">{plural(steps, "step")} without a worker</Badge>;
  const isServed = app.releases.some((release) => release.release === app.current && hasWorker(release));
  return isServed ? <Badge tone="success">Connected</Badge> : <Badge tone="warning">No worker</Badge>;
}

function NoApps() {
  return (
    <Empty icon={Boxes} title="No apps yet">
      <div className="apps-example stack">
        <p>An app runs its flows in your own processes, such as a web server. Declare one:</p>
        <Code>{EXAMPLE}</Code>
        <p>
          Set <code>GRAFT_SERVER</code> to the addresses of the members, or <code>GRAFT_DATA</code> to the data
          directory. Then enter the app in your program, or start a worker:
        </p>
        <Code>graft worker flows:app</Code>
      </div>
    </Empty>
  );
}

function AppTable({ apps }: { apps: App[] }) {
  const workers = useWorkers().data?.items;
  const columns: Column<App>[] = [
    {
      title: "App",
      className: "apps-name",
      cell: (app) => (
        <div className="row wrap">
          <Link className="name" to={appUrl(app.name)}>
            {app.name}
          </Link>
          <AppStatus app={app} />
        </div>
      ),
    },
    {
      title: "Current release",
      className: "wide-only",
      cell: (app) => (app.current ? <ReleaseName release={app.current} /> : "–"),
    },
    {
      title: "Workers",
      className: "end numeric wide-only",
      cell: (app) => (workers ? formatCount(workers.filter((worker) => worker.app === app.name).length) : "–"),
    },
    {
      title: "Unfinished",
      className: "end numeric",
      cell: (app) => <RunCount count={total(app, "live_runs")} app={app.name} />,
    },
    {
      title: "Parked",
      className: "end numeric",
      cell: (app) => <RunCount parked count={total(app, "parked_runs")} app={app.name} />,
    },
  ];
  return <Table label="Apps" rows={apps} rowKey={(app) => app.name} columns={columns} />;
}

export function AppsPage() {
  return (
    <Page title="Apps">
      <div className="apps-page">
        <Card flush>
          <Async query={useApps()}>{(apps) => (apps.length ? <AppTable apps={apps} /> : <NoApps />)}</Async>
        </Card>
      </div>
    </Page>
  );
}
