import { useState } from "react";
import { Link } from "react-router";
import type { Schemas } from "../api/client";
import { useCanWrite } from "../api/session";
import { Badge, Button, Card } from "../components";
import { formatCount, plural } from "../lib/format";
import { runDetails } from "../runs/cells";
import { RetryMatchingDialog } from "../runs/retry/RetryMatchingDialog";
import { DismissFlowButton, DismissRunButton } from "./Dismissal";
import { EntryRow, runEntry, ViewAll } from "./Panel";

/** Return the list of failing runs. A member that is too old for that lists all failed ones. */
function failingUrl(isEstimated: boolean, name?: string) {
  const where = isEstimated ? "status in ['failed', 'timed_out']" : "failing";
  return `/runs?${new URLSearchParams({ where, hooks: "true", ...(name && { name }) })}`;
}

interface FlowProps {
  flow: Schemas["FailingFlow"];
  isEstimated: boolean;
  onRetry: () => void;
}

function FlowFailures({ flow, isEstimated, onRetry }: FlowProps) {
  const canActOnAll = useCanWrite() && !isEstimated && flow.failures > 1;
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
          entry={{ ...runEntry(run), title: run.run_id, detail: run.error_line || runDetails(run) }}
          action={!isEstimated && <DismissRunButton runId={run.run_id} />}
        />
      ))}
      {flow.failures > flow.runs.length && (
        <p className="entry">
          <Link className="link" to={failingUrl(isEstimated, flow.name)}>
            Show all {formatCount(flow.failures)}
            {plus} of {flow.name}
          </Link>
        </p>
      )}
    </>
  );
}

export function Failing({ overview }: { overview: Schemas["Overview"] }) {
  const { failing, failing_count: total, is_failing_estimated: isEstimated } = overview;
  // The dialog belongs to the card, because a flow leaves the list while its runs are retried.
  const [retriedFlow, setRetriedFlow] = useState<string>();
  return (
    <Card flush title="Failing" actions={<ViewAll to={failingUrl(isEstimated)} />}>
      {isEstimated && (
        <p className="entry muted">
          This member runs an older version of Graft. Only the last 1,000 runs are checked, any later success hides a
          failure, and runs cannot be dismissed.
        </p>
      )}
      {failing.map((flow) => (
        <FlowFailures key={flow.name} flow={flow} isEstimated={isEstimated} onRetry={() => setRetriedFlow(flow.name)} />
      ))}
      {total > failing.length && <p className="entry muted">and {plural(total - failing.length, "more flow")}</p>}
      {!failing.length && !isEstimated && <p className="card-body muted">No failed run needs attention.</p>}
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
