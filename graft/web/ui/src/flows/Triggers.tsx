import { Zap } from "lucide-react";
import { Link } from "react-router";
import type { Schemas } from "../api/client";
import { Badge, Card, Code, type Column, Empty, Facts, Notice, Table, Time, toneOf } from "../components";
import { humanize, plural } from "../lib/format";
import { runUrl } from "../lib/urls";
import type { Flow } from "./queries";

const COLUMNS: Column<Schemas["FiringView"]>[] = [
  { title: "Event", cell: ({ event }) => <code>{event}</code> },
  {
    title: "Outcome",
    cell: ({ outcome }) => (
      <Badge tone={outcome === "started" ? "success" : toneOf(outcome)}>{humanize(outcome)}</Badge>
    ),
  },
  {
    title: "Run",
    cell: ({ run_id, reason }) =>
      run_id ? (
        <Link className="name truncate" to={runUrl(run_id)}>
          {run_id}
        </Link>
      ) : (
        <span className="muted">{reason}</span>
      ),
  },
  { title: "Time", className: "end muted", cell: ({ at }) => <Time at={at} /> },
];

export function Triggers({ flow: { triggers } }: { flow: Flow }) {
  if (!triggers.length)
    return (
      <Card>
        <Empty icon={Zap} title="No triggers">
          Declare <code>triggers</code> in the flow to start it from a webhook, a file or another flow.
        </Empty>
      </Card>
    );
  return triggers.map((trigger) => (
    <Card flush key={trigger.name} title={trigger.name} actions={<Badge>{humanize(trigger.kind)}</Badge>}>
      <div className="card-body stack">
        {trigger.problem && <Notice tone="danger">{trigger.problem}</Notice>}
        <Facts
          items={{
            "Starts on": trigger.description,
            "Webhook path": trigger.url_path && <Code>{trigger.url_path}</Code>,
            Pending: trigger.pending > 0 && plural(trigger.pending, "event"),
            Events: !trigger.firings.length && "None yet",
          }}
        />
      </div>
      {trigger.firings.length > 0 && (
        <Table label="Recent events" rows={trigger.firings} rowKey={(_, index) => index} columns={COLUMNS} />
      )}
    </Card>
  ));
}
