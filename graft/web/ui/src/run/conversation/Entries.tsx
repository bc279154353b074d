/** The entries of a conversation. Their text comes from models and users, so none of it is parsed as markup. */

import {
  Bot,
  Brain,
  CornerDownRight,
  Info,
  type LucideIcon,
  Play,
  RotateCw,
  TriangleAlert,
  User,
  UserCheck,
  Wrench,
} from "lucide-react";
import { Link } from "react-router";
import type { Schemas } from "../../api/client";
import { Code, StatusBadge, Time, type Tone, Reason } from "../../components";
import { InboxEntries } from "../../inbox/InboxEntries";
import { useRunLocation } from "../location";
import { resourceUrl } from "../resources";
import { type Entry, type Item, nameThreads } from "./threads";

type Inbox = readonly Schemas["InboxItem"][];

const LOOKS: Record<Entry["kind"], [string, Tone, LucideIcon]> = {
  prompt: ["Prompt", "neutral", User],
  correction: ["Request to try again", "warning", RotateCw],
  thinking: ["Thinking", "neutral", Brain],
  reply: ["Reply", "active", Bot],
  tool_call: ["Tool call", "active", Wrench],
  tool_result: ["Result", "neutral", CornerDownRight],
  tool_error: ["Error", "danger", TriangleAlert],
  approval: ["Approval", "neutral", UserCheck],
  step: ["Step", "neutral", Play],
  notice: ["Note", "neutral", Info],
};
const FROM_MODEL = ["thinking", "reply", "tool_call"];

function Body({ entry: { kind, text } }: { entry: Entry }) {
  if (!text) return null;
  if (kind.startsWith("tool_")) return <Code>{text}</Code>;
  if (kind === "thinking")
    return (
      <details>
        <summary className="muted small">Show the text</summary>
        <p className="conversation-text muted">{text}</p>
      </details>
    );
  return <p className="conversation-text">{text}</p>;
}

function Truncation({ entry }: { entry: Entry }) {
  const { runId } = useRunLocation();
  // A part of a prompt has no attempt, and is not the result of its step.
  if (!entry.attempt) return <p className="muted small">Only the start of this was recorded.</p>;
  return (
    <a download className="link small" href={resourceUrl(runId, "step/output", { path: entry.path })}>
      Download the whole result
    </a>
  );
}

function EntryView({
  item,
  inbox,
  thread,
  isNested,
}: {
  item: Item;
  inbox: Inbox;
  thread?: string;
  isNested: boolean;
}) {
  const { href, step } = useRunLocation();
  const { entry, children } = item;
  const [label, tone, Icon] = LOOKS[entry.error ? "tool_error" : entry.kind];
  const isDone = entry.status === "succeeded";
  // The prompt of a model call that needs a user has the same path as its reply.
  const waits = isDone ? [] : inbox.filter(({ path }) => path === entry.path);
  const isAsking = entry.kind === "approval" && waits.length > 0;
  const showsReason = !entry.error && !isAsking && (entry.kind === "approval" || !isDone);
  return (
    <li className="conversation-entry" data-kind={entry.kind} data-selected={step === entry.path || undefined}>
      <span className="conversation-icon" data-tone={tone}>
        <Icon />
      </span>
      <div className="conversation-body">
        <div className="conversation-head row wrap">
          <strong>{label}</strong>
          {entry.tool && (entry.kind === "tool_call" || !isNested) && <code>{entry.tool}</code>}
          {entry.agent && FROM_MODEL.includes(entry.kind) && <span className="muted small">by {entry.agent}</span>}
          {thread && <span className="muted small">{thread}</span>}
          {!isDone && <StatusBadge status={entry.status} />}
          {entry.attempt > 1 && <span className="muted small">Attempt {entry.attempt}</span>}
          <span className="conversation-source row muted small">
            {entry.at && <Time at={entry.at} />}
            <Link className="link" to={href({ step: entry.path })}>
              {entry.path}
            </Link>
          </span>
        </div>
        {!isAsking && <Body entry={entry} />}
        {entry.is_truncated && <Truncation entry={entry} />}
        {entry.error && <Code>{entry.error}</Code>}
        {showsReason && entry.reason && (
          <p className="muted small">
            <Reason text={entry.reason} />
          </p>
        )}
        {waits.length > 0 && (
          <div className="card inbox-unclamped">
            <InboxEntries items={waits.map((wait) => ({ ...wait, has_conversation: false }))} />
          </div>
        )}
        {children.length > 0 && <Entries items={children} inbox={inbox} isNested />}
      </div>
    </li>
  );
}

export function Entries({ items, inbox, isNested = false }: { items: Item[]; inbox: Inbox; isNested?: boolean }) {
  const threads = nameThreads(isNested ? items.filter(({ entry }) => entry.kind === "prompt") : items);
  return (
    <ol className="conversation-entries">
      {items.map((item) => (
        <EntryView
          key={item.key}
          item={item}
          inbox={inbox}
          thread={threads.get(item.entry.thread)}
          isNested={isNested}
        />
      ))}
    </ol>
  );
}
