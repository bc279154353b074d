import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { Link } from "react-router";
import { api, type Schemas, unwrap } from "../api/client";
import { Message, Notice } from "../components";
import { InboxEntries } from "../inbox/InboxEntries";
import { formatCount } from "../lib/format";
import { awaitsFinalization, displayReason } from "../lib/reasons";
import { BlockedChildren } from "./BlockedChildren";
import { ErrorSummary } from "./Errors";
import { liveKey, type Run } from "./resources";

const MAX_ENTRIES = 2;
const POLL_MS = 10_000;
const NOTICES: Record<string, string> = {
  paused: "This run is paused. Running steps finish, but no new steps start.",
  interrupted: "The process that executed this run has exited. Resuming it does not repeat finished steps.",
};

/** Return the inbox items of a run: its pause, and its steps that wait for a user. */
export function useRunInbox(run: Run) {
  const enabled = !run.ended_at;
  // A busy run changes constantly, so the inbox follows its events only while something is known to wait.
  // Polling finds waits inside map items, which `counts` omits.
  const isWaiting = !!(
    run.waiting ||
    run.is_parked ||
    run.counts.waiting ||
    run.counts.uncertain ||
    run.status === "paused"
  );
  const query = useQuery({
    queryKey: isWaiting ? liveKey(run.run_id, "inbox") : ["run-inbox", run.run_id],
    queryFn: () => unwrap(api.GET("/api/v1/inbox", { params: { query: { run_id: run.run_id } } })),
    enabled,
    refetchInterval: POLL_MS,
    placeholderData: keepPreviousData,
    gcTime: 0,
  });
  return (enabled && query.data?.items) || [];
}

/** Return whether an item says what continues its parked run, for which no other release is needed. */
const hasOwnRemedy = ({ kind, ask }: Schemas["InboxItem"]) => kind === "exception" || awaitsFinalization(ask);

/** Return what continues a parked run. */
function parkedNotice(run: Run) {
  if (run.app)
    return `This run is parked, because release ${run.release} of ${run.app} cannot continue it. Another release continues it automatically: ship a fix, or roll back.`;
  let remedy = "Deploy a fix, and then upgrade the run.";
  if (run.operations.includes("upgrade"))
    remedy = `An operator can upgrade it to v${run.current_version}, if that matches its history.`;
  else if (run.current_version === null) remedy = `Fix the flow, and use \`graft upgrade ${run.run_id} --to FLOW\`.`;
  return `This run is parked, because its code cannot continue it. ${remedy} A retry replays the same code, so it helps only if the cause was outside the code.`;
}

/** What a user should see first: why the run stopped, and what it needs. */
export function Attention({ run }: { run: Run }) {
  const items = useRunInbox(run);
  const notice = NOTICES[run.operations.includes("unpause") ? "paused" : run.status]; // `waiting` hides a pause
  return (
    <>
      {run.error && <ErrorSummary run={run} error={run.error} />}
      {!run.error && run.status === "cancelled" && run.reason && <Notice>{displayReason(run.reason)}</Notice>}
      {run.status === "queued" && run.reason && (
        <Notice>{`This run is ${displayReason(run.reason).replace(/^is /, "")}.`}</Notice>
      )}
      {notice && <Notice tone="warning">{notice}</Notice>}
      {run.is_parked && !items.some(hasOwnRemedy) && (
        <Notice tone="warning">
          <Message text={`${parkedNotice(run)} Cancelling it runs its undos, but not the flow's own cleanup.`} />
        </Notice>
      )}
      {!run.ended_at && <BlockedChildren run={run} />}
      {items.length > 0 && (
        <section className="run-attention card" aria-label="Needs attention">
          <InboxEntries items={items.slice(0, MAX_ENTRIES)} />
          {items.length > MAX_ENTRIES && (
            <p className="run-pager small">
              <Link to={`/inbox?${new URLSearchParams({ run: run.run_id })}`}>
                {formatCount(items.length - MAX_ENTRIES)} more in the inbox
              </Link>
            </p>
          )}
        </section>
      )}
    </>
  );
}
