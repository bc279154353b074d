import { Play, Trash2 } from "lucide-react";
import { Link, useNavigate, useParams } from "react-router";
import { api, unwrap } from "../api/client";
import { AppLink } from "../apps/links";
import { hasWorker, useApp } from "../apps/queries";
import { ActionDialog, Async, DialogButton, Page, Tabs } from "../components";
import { appUrl, flowUrl } from "../lib/urls";
import { RunList } from "../runs/RunList";
import { Activity } from "./Activity";
import "./flows.css";
import { type Flow, useFlow } from "./queries";
import { Schedules } from "./Schedules";
import { Source } from "./Source";
import { StartDialog } from "./StartDialog";
import { Triggers } from "./Triggers";
import { VersionBadge, Versions } from "./Versions";

/** A flow that lists this many schedules may have more. */
const MAX_LISTED_SCHEDULES = 100;

function Actions({ name, app = "" }: { name: string; app?: string }) {
  // The flow of an app can be removed only while the app has no worker.
  const isAppStopped = useApp(app)?.releases.every((release) => !hasWorker(release));
  const navigate = useNavigate();
  const remove = () => unwrap(api.DELETE("/api/v1/flows/{name}", { params: { path: { name } } }));
  return (
    <>
      {(!app || isAppStopped) && (
        <DialogButton
          icon={Trash2}
          aria-label="Remove flow"
          dialog={(onClose) => (
            <ActionDialog
              danger
              title={`Remove ${name}?`}
              confirm="Remove flow"
              action={remove}
              success={`Removed ${name}`}
              onDone={() => navigate("/flows")}
              onClose={onClose}
            >
              <p>This permanently deletes its versions, schedules and triggers. Its runs are not affected.</p>
            </ActionDialog>
          )}
        />
      )}
      <DialogButton variant="primary" icon={Play} dialog={(onClose) => <StartDialog name={name} onClose={onClose} />}>
        Start run
      </DialogButton>
    </>
  );
}

function Views({ flow }: { flow: Flow }) {
  const navigate = useNavigate();
  const { tab } = useParams();
  const scheduleCount = flow.schedules.length < MAX_LISTED_SCHEDULES ? flow.schedules.length : undefined;
  const tabs = [
    { id: "", label: "Activity", view: <Activity flow={flow} /> },
    { id: "runs", label: "Runs", view: <RunList flow={flow.name} /> },
    { id: "schedules", label: "Schedules", count: scheduleCount, view: <Schedules flow={flow} /> },
  ];
  if (flow.deployment)
    tabs.push({ id: "triggers", label: "Triggers", count: flow.triggers.length, view: <Triggers flow={flow} /> });
  // Only an app's workers have its code, and they decide which release is current.
  if (flow.deployment && !flow.deployment.app)
    tabs.push(
      { id: "versions", label: "Versions", view: <Versions flow={flow} current={flow.deployment.version} /> },
      { id: "source", label: "Source", view: <Source flow={flow} /> },
    );
  const active = tabs.find(({ id }) => id === tab) ?? tabs[0]!;
  return (
    <>
      <Tabs
        label="Flow views"
        tabs={tabs}
        value={active.id}
        onChange={(id) => navigate(flowUrl(flow.name) + (id && `/${id}`))}
      />
      <div className="stack" role="tabpanel" aria-label={active.label}>
        {active.view}
      </div>
    </>
  );
}

function Subtitle({
  flow: {
    deployment,
    recent_runs: [run],
  },
}: {
  flow: Flow;
}) {
  if (deployment?.app)
    return (
      <>
        <div>{deployment.doc}</div>
        <AppLink needsWorker app={deployment.app} release={deployment.release ?? ""} />
      </>
    );
  if (deployment) return deployment.doc;
  if (run?.app)
    return (
      <>
        To start this flow by name, start a worker of the app{" "}
        <Link className="link" to={appUrl(run.app)}>
          {run.app}
        </Link>{" "}
        whose release has it.
      </>
    );
  return (
    <>
      To start this flow by name, deploy it with <code>graft deploy</code>.
    </>
  );
}

export function FlowPage() {
  const { name = "" } = useParams();
  const query = useFlow(name);
  const deployment = query.data?.deployment;
  return (
    <Page
      title={name}
      subtitle={query.data && <Subtitle flow={query.data} />}
      badge={deployment !== undefined && !deployment?.app && <VersionBadge deployment={deployment} />}
      actions={deployment && <Actions name={name} app={deployment.app} />}
    >
      <Async query={query}>{(flow) => <Views flow={flow} />}</Async>
    </Page>
  );
}
