import { CircleHelp, Clock, type LucideIcon, OctagonAlert, Pause, Radio, UserCheck } from "lucide-react";
import { Link } from "react-router";
import type { Schemas } from "../api/client";
import { Message, Time, type Tone } from "../components";
import { Linked } from "../lib/links";
import { awaitsFinalization } from "../lib/reasons";
import { runUrl } from "../lib/urls";
import "./inbox.css";
import { ResponseButtons } from "./ResponseButtons";
import { askOf, subjectOf } from "./subject";

type Item = Schemas["InboxItem"];

const KINDS: Record<string, [string, Tone, LucideIcon]> = {
  approval: ["Approval", "active", UserCheck],
  doubt: ["Uncertain outcome", "warning", CircleHelp],
  parked: ["Out of retries", "danger", OctagonAlert],
  function: ["Parked", "danger", OctagonAlert],
  signal: ["Signal", "neutral", Radio],
  paused: ["Paused run", "warning", Pause],
  late: ["Late", "warning", Clock],
  quarantined: ["Internal error", "danger", OctagonAlert],
  schedule: ["Paused schedule", "warning", Pause],
  invalid_schedule: ["Invalid schedule", "danger", OctagonAlert],
  trigger: ["Paused trigger", "warning", Pause],
  unplaceable: ["No member can run it", "warning", CircleHelp],
  no_worker: ["No worker is connected", "warning", CircleHelp],
  exception: ["Parked by an exception", "danger", OctagonAlert],
  unreplayable: ["Parked by its release", "danger", OctagonAlert],
  blocked_slots: ["All slots blocked", "danger", OctagonAlert],
  no_release: ["No release chosen", "danger", OctagonAlert],
  refused_rows: ["Refused outbox rows", "danger", OctagonAlert],
  upgrade: ["Run graft member finalize-upgrade", "warning", CircleHelp],
  store_full: ["Store full", "danger", OctagonAlert],
  reassigned_key: ["Map items changed", "warning", CircleHelp],
  possible_effect: ["May have taken effect", "warning", CircleHelp],
  unused_result: ["Took effect", "warning", CircleHelp],
  not_undone: ["Not undone", "warning", CircleHelp],
  failed_alias: ["Blocks its alias", "danger", OctagonAlert],
  unread: ["Unread messages", "warning", Radio],
  more: ["Further notices", "warning", CircleHelp],
};

function Entry({ item }: { item: Item }) {
  const isParkedFunction = item.kind === "parked" && item.parks_run;
  const isParked = isParkedFunction || (item.parks_run && awaitsFinalization(item.ask));
  const [label, tone, Icon] = KINDS[isParked ? "function" : item.kind] ?? [item.kind, "neutral", CircleHelp];
  const ask = isParkedFunction ? askOf(item).replace(/^gave up: /, "") : askOf(item);
  // The reason for parking a run starts with its cause. Context and advice follow.
  const [headline, ...details] = item.parks_run ? ask.split("; ") : [ask];
  const title = headline || item.path;
  const subject = subjectOf(item);
  return (
    <li className="inbox-entry" data-row data-tone={tone}>
      <Icon />
      <div className={item.parks_run ? "inbox-unclamped" : undefined}>
        <strong className="inbox-ask">
          {item.kind === "approval" ? <Linked text={title} /> : <Message hasLinks text={title} />}
        </strong>
        {details.length > 0 && (
          <p className="inbox-details muted small">
            <Message hasLinks text={details.join(";\n")} />
          </p>
        )}
        <div className="inbox-meta row wrap muted small">
          <span className="toned">{label}</span>
          <span>{item.name}</span>
          <Link className="link" to={subject.url}>
            {subject.name}
          </Link>
          {item.has_conversation && (
            <Link className="link" to={`${runUrl(item.run_id)}/conversation`}>
              Read the conversation
            </Link>
          )}
          <Time at={item.since} />
          {!!item.until && (
            <span>
              Expires <Time isDue at={item.until} />
            </span>
          )}
          {!!item.by?.length && <span>Approvers: {item.by.join(", ")}</span>}
        </div>
      </div>
      <ResponseButtons item={item} />
    </li>
  );
}

/** A step that waits again after a retry is a new entry, so a form opened for the earlier request closes. */
export function InboxEntries({ items }: { items: readonly Item[] }) {
  return (
    <ul className="inbox-entries">
      {items.map((item) => (
        <Entry key={`${item.kind} ${item.run_id} ${item.path} ${item.since}`} item={item} />
      ))}
    </ul>
  );
}
