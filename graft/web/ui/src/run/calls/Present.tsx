/** The parts of an async run's header: what it is doing or waiting for, and how its steps have ended. */

import { Link } from "react-router";
import { StatusIcon, Time } from "../../components";
import { formatCount, humanize } from "../../lib/format";
import { displayReason, WAITS } from "../../lib/reasons";
import { useRunLocation } from "../location";
import { describeCounts, StepLink } from "../parts";
import type { Run } from "../resources";
import "./calls.css";
import { type Call, statusOf, useCalls } from "./queries";

const MAX_LINES = 3;

function Activity({ call, status }: { call: Call; status: string }) {
  const wait = status === "waiting" && WAITS.find(([prefix]) => call.reason.startsWith(prefix));
  if (wait)
    return (
      <>
        {wait[1]}
        <StepLink path={call.path}>{call.reason.slice(wait[0].length)}</StepLink>
      </>
    );
  if (call.is_deadline) return <StepLink path={call.path}>Timeout</StepLink>;
  if (status === "waiting" && call.kind === "sleep") return <StepLink path={call.path}>Sleeping</StepLink>;
  return (
    <>
      {status === "waiting" ? "Waiting for" : humanize(status)} <StepLink path={call.path} />
      {call.reason && `: ${displayReason(call.reason)}`}
    </>
  );
}

/** The unfinished calls of an async run, with their source lines. */
export function Present({ run }: { run: Run }) {
  const current = useCalls(run).data?.current;
  if (!current || run.ended_at || run.is_parked) return null;
  // Between two calls the section stays, so that the page does not jump.
  if (!current.length && run.status !== "running") return null;
  const calls = current.toSorted((a, b) => Number(a.is_deadline) - Number(b.is_deadline));
  return (
    <section className="run-present card" aria-label="Current steps">
      {calls.slice(0, MAX_LINES).map((call) => (
        <div key={call.path} className="row">
          <StatusIcon status={statusOf(run, call)} />
          <p>
            <Activity call={call} status={statusOf(run, call)} />{" "}
            <span className="muted">
              at <code>{call.line}</code>
              {call.started_at && !call.is_deadline && (
                <>
                  {" · started "}
                  <Time at={call.started_at} />
                </>
              )}
              {call.due_at && (
                <>
                  {" · due "}
                  <Time isDue at={call.due_at} />
                </>
              )}
            </span>
          </p>
        </div>
      ))}
      {calls.length > MAX_LINES && <p className="muted small">More steps are unfinished.</p>}
      {!calls.length && (
        <div className="row">
          <StatusIcon status="running" />
          <p>Running the flow&rsquo;s function</p>
        </div>
      )}
    </section>
  );
}

/** The number of steps by status. The failures, which include caught ones, link to their list. */
export function CallCounts({ run }: { run: Run }) {
  const { href } = useRunLocation();
  const { data, isError } = useCalls(run);
  if (!data) return isError && <span className="wide-only">{describeCounts(run.counts)}</span>;
  return (
    <>
      <span className="wide-only">{describeCounts({ ...data.counts, failed: 0, timed_out: 0 })}</span>
      {!!data.failures && (
        <span>
          <Link
            className="run-failed-link"
            data-continued={data.has_continued}
            to={href({ view: "steps", step: "", failed: true })}
          >
            {formatCount(data.failures)} failed
          </Link>
          {data.has_continued && ", and the flow continued"}
        </span>
      )}
    </>
  );
}
