import { Zap } from "lucide-react";
import { Link } from "react-router";
import type { Schemas } from "../api/client";
import { Badge, Card, Code, type Column, Empty, Facts, Message, Notice, Table, Time, type Tone } from "../components";
import { formatCount, humanize, plural } from "../lib/format";
import { displayReason } from "../lib/reasons";
import { runUrl } from "../lib/urls";
import type { Flow } from "./queries";
import "./triggers.css";

const TONES: Record<string, Tone> = { started: "success", done: "success", failed: "danger", rejected: "danger" };

const COLUMNS: Column<Schemas["FiringView"]>[] = [
  {
    title: "Outcome",
    className: "narrow",
    cell: ({ outcome, repeats }) => (
      <>
        <Badge tone={TONES[outcome]}>{humanize(outcome)}</Badge>
        {repeats > 0 && <div className="muted small">{formatCount(repeats + 1)} times</div>}
      </>
    ),
  },
  {
    title: "Event",
    className: "trigger-event",
    cell: ({ event, run_id, reason }) => (
      <>
        {event && <code>{event}</code>}
        {run_id ? (
          <Link className="name" to={runUrl(run_id)}>
            {run_id}
          </Link>
        ) : (
          <div className={event ? "muted" : undefined}>
            <Message text={reason} />
          </div>
        )}
      </>
    ),
  },
  { title: "Time", className: "end muted", cell: ({ at }) => <Time at={at} /> },
];

const VALUE_COLUMNS: Column<Schemas["MatchedValueView"]>[] = [
  {
    title: "Status",
    className: "narrow",
    cell: ({ status }) => <Badge tone={TONES[status]}>{humanize(status)}</Badge>,
  },
  {
    title: "Value",
    className: "trigger-event",
    cell: ({ value, status, waiting_for, run_id }) => (
      <>
        {value && <code>{value}</code>}
        {status === "waiting" && <div className="muted">Waiting for {waiting_for.join(", ")}</div>}
        {run_id && (
          <Link className="name" to={runUrl(run_id)}>
            {run_id}
          </Link>
        )}
      </>
    ),
  },
];

function Rejections({ trigger: { member, rejected } }: { trigger: Schemas["TriggerView"] }) {
  return (
    <>
      {rejected ? formatCount(rejected) : "None"} <span className="muted">(since member {member} started)</span>
    </>
  );
}

function Trigger({ trigger }: { trigger: Schemas["TriggerView"] }) {
  const events = [...trigger.deliveries, ...trigger.firings].toSorted((a, b) => b.at - a.at);
  return (
    <Card flush title={trigger.name} actions={<Badge>{humanize(trigger.kind)}</Badge>}>
      <div className="card-body stack">
        {trigger.problem && <Notice tone="danger">{displayReason(trigger.problem)}</Notice>}
        <Facts
          items={{
            "Starts on": trigger.description,
            "Webhook path": trigger.url_path && <Code>{trigger.url_path}</Code>,
            Waiting: trigger.waiting,
            Pending: trigger.pending > 0 && plural(trigger.pending, "event"),
            Rejected: trigger.member && <Rejections trigger={trigger} />,
            Events: !events.length && "None yet",
          }}
        />
      </div>
      {trigger.values.length > 0 && (
        <Table label="Matched values" rows={trigger.values} rowKey={(_, index) => index} columns={VALUE_COLUMNS} />
      )}
      {events.length > 0 && (
        <Table label="Recent events" rows={events} rowKey={(_, index) => index} columns={COLUMNS} />
      )}
    </Card>
  );
}

export function Triggers({ flow: { triggers } }: { flow: Flow }) {
  if (!triggers.length)
    return (
      <Card>
        <Empty icon={Zap} title="No triggers">
          Declare <code>triggers</code> in the flow to start it from a webhook, a file or another flow.
        </Empty>
      </Card>
    );
  return triggers.map((trigger) => <Trigger key={trigger.name} trigger={trigger} />);
}
