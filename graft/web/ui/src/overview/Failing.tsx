import { useState } from "react";
import { Link } from "react-router";
import type { Schemas } from "../api/client";
import { useCanWrite } from "../api/session";
import { Badge, Button, Card } from "../components";
import { formatCount, plural } from "../lib/format";
import { RetryMatchingDialog } from "../runs/retry/RetryMatchingDialog";
import { DismissFlowButton, DismissRunButton } from "./Dismissal";
import { EntryRow, runEntry, ViewAll } from "./Panel";

/** Return the list of failing runs. */
function failingUrl(name?: string) {
  return `/runs?${new URLSearchParams({ where: "failing", hooks: "true", ...(name && { name }) })}`;
}

interface FlowProps {
  flow: Schemas["FailingFlow"];
  onRetry: () => void;
}

function FlowFailures({ flow, onRetry }: FlowProps) {
  const canActOnAll = useCanWrite() && flow.failures > 1;
  const plus = flow.has_more ? "+" : "";
  return (
    <>
      <div className="entry overview-flow row">
        <div className="row grow">
          <strong className="truncate">{flow.name}</strong>
          <Badge tone="danger">
            {flow.failures}
            {plus} failed
          </Badge>
        </div>
        {canActOnAll && (
          <Button small aria-label={`Retry all of ${flow.name}`} onClick={onRetry}>
            Retry all
          </Button>
        )}
        {canActOnAll && <DismissFlowButton flow={flow} />}
      </div>
      {flow.runs.map((run) => (
        <EntryRow
          key={run.run_id}
          entry={{ ...runEntry(run), title: run.run_id, subject: "" }}
          action={<DismissRunButton runId={run.run_id} digest={run.problems_digest} />}
        />
      ))}
      {flow.failures > flow.runs.length && (
        <p className="entry">
          <Link className="link" to={failingUrl(flow.name)}>
            Show all {formatCount(flow.failures)}
            {plus} of {flow.name}
          </Link>
        </p>
      )}
    </>
  );
}

export function Failing({ overview }: { overview: Schemas["Overview"] }) {
  const { failing, failing_count: total } = overview;
  // The dialog belongs to the card, because a flow leaves the list while its runs are retried.
  const [retriedFlow, setRetriedFlow] = useState<string>();
  return (
    <Card flush title="Failing" actions={<ViewAll to={failingUrl()} />}>
      {failing.map((flow) => (
        <FlowFailures key={flow.name} flow={flow} onRetry={() => setRetriedFlow(flow.name)} />
      ))}
      {total > failing.length && <p className="entry muted">and {plural(total - failing.length, "more flow")}</p>}
      {!failing.length && <p className="card-body muted">No failed run needs attention.</p>}
      {retriedFlow && (
        <RetryMatchingDialog
          title={`Retry the failed runs of ${retriedFlow}`}
          filter={{ name: retriedFlow, hooks: true }}
          onClose={() => setRetriedFlow(undefined)}
        />
      )}
    </Card>
  );
}
