import { Play, Trash2 } from "lucide-react";
import { useNavigate, useParams } from "react-router";
import { api, unwrap } from "../api/client";
import { ActionDialog, Async, DialogButton, Page, Tabs } from "../components";
import { flowUrl } from "../lib/urls";
import { RunList } from "../runs/RunList";
import { Activity } from "./Activity";
import "./flows.css";
import { type Flow, useFlow } from "./queries";
import { Schedules } from "./Schedules";
import { Source } from "./Source";
import { StartDialog } from "./StartDialog";
import { Triggers } from "./Triggers";
import { VersionBadge, Versions } from "./Versions";

function Actions({ name }: { name: string }) {
  const navigate = useNavigate();
  const remove = () => unwrap(api.DELETE("/api/v1/flows/{name}", { params: { path: { name } } }));
  return (
    <>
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
      <DialogButton variant="primary" icon={Play} dialog={(onClose) => <StartDialog name={name} onClose={onClose} />}>
        Start run
      </DialogButton>
    </>
  );
}

function Views({ flow }: { flow: Flow }) {
  const navigate = useNavigate();
  const { tab } = useParams();
  const tabs = [
    { id: "", label: "Activity", view: <Activity name={flow.name} /> },
    { id: "runs", label: "Runs", view: <RunList flow={flow.name} /> },
    { id: "schedules", label: "Schedules", count: flow.schedules.length, view: <Schedules flow={flow} /> },
  ];
  if (flow.deployment)
    tabs.push(
      { id: "triggers", label: "Triggers", count: flow.triggers.length, view: <Triggers flow={flow} /> },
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

export function FlowPage() {
  const { name = "" } = useParams();
  const query = useFlow(name);
  const deployment = query.data?.deployment;
  const subtitle =
    deployment === null ? (
      <>
        To start this flow by name, deploy it with <code>graft deploy</code>.
      </>
    ) : (
      deployment?.doc
    );
  return (
    <Page
      title={name}
      subtitle={subtitle}
      badge={deployment !== undefined && <VersionBadge deployment={deployment} />}
      actions={deployment && <Actions name={name} />}
    >
      <Async query={query}>{(flow) => <Views flow={flow} />}</Async>
    </Page>
  );
}
