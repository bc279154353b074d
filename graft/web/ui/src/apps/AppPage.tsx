import { SearchX } from "lucide-react";
import { Fragment } from "react";
import { Link, useParams } from "react-router";
import { Async, Card, Empty, Page } from "../components";
import { useFlows, useQueues } from "../flows/queries";
import { QueueStats, QueueTable } from "../flows/Queues";
import { flowUrl } from "../lib/urls";
import { AppStatus } from "./AppsPage";
import { NamedQueues } from "./NamedQueues";
import { useApps, useNamedQueues } from "./queries";
import { Releases } from "./Releases";
import { StrandedWork } from "./StrandedWork";
import { Workers } from "./Workers";

const MAX_FLOWS = 20;

function Flows({ app }: { app: string }) {
  const flows = useFlows().data?.filter((flow) => flow.deployment?.app === app) ?? [];
  return (
    flows.length > 0 && (
      <>
        Flows:{" "}
        {flows.slice(0, MAX_FLOWS).map(({ name }, index) => (
          <Fragment key={name}>
            {index > 0 && ", "}
            <Link className="link" to={flowUrl(name)}>
              {name}
            </Link>
          </Fragment>
        ))}
        {flows.length > MAX_FLOWS && ` and ${flows.length - MAX_FLOWS} more`}
      </>
    )
  );
}

function UnknownApp() {
  return (
    <Card>
      <Empty
        icon={SearchX}
        title="There is no app with this name"
        action={
          <Link className="button" to="/apps">
            List the apps
          </Link>
        }
      >
        An app appears when its first worker connects, or while it has unfinished runs.
      </Empty>
    </Card>
  );
}

export function AppPage() {
  const { name = "" } = useParams();
  const query = useApps();
  const app = query.data?.find((other) => other.name === name);
  const queues = useQueues()?.filter((queue) => queue.app === name) ?? [];
  const namedQueues = useNamedQueues().filter((queue) => queue.app === name);
  return (
    <Page title={name} badge={app && <AppStatus app={app} />} subtitle={app && <Flows app={name} />}>
      <Async query={query}>
        {() =>
          app ? (
            <div className="apps-page stack">
              <QueueStats queues={queues} />
              <NamedQueues queues={namedQueues} />
              <StrandedWork app={app} />
              {queues.length > 1 && <QueueTable queues={queues} />}
              <Releases app={app} />
              <Workers app={name} />
            </div>
          ) : (
            <UnknownApp />
          )
        }
      </Async>
    </Page>
  );
}
