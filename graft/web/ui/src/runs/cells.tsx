/** The parts of a run's row, which other lists of runs share. */

import { Fragment } from "react";
import { Link, useSearchParams } from "react-router";
import type { Schemas } from "../api/client";
import { ReasonText } from "../components";
import { flowUrl, runUrl } from "../lib/urls";
import { describeWaiting, displayReason } from "../lib/reasons";
import "./runs.css";

type Run = Schemas["ListedRun"];

const MAX_INLINE_SUFFIX = 11; // A date fits, and the suffix of a generated id does not.

/** The entry of `params` that only a Django task has. Its flow stands for its queue, and a param names the task. */
const DJANGO_ARGUMENTS = "call.arguments";

const withoutPrefix = (text: string, prefix: string) => (text.startsWith(prefix) ? text.slice(prefix.length) : text);

const describeQueued = ({ app }: Schemas["RunRow"]) =>
  app ? "Waiting for a slot, pool, key or paused queue" : "Waiting for a slot, pool or key";

/** Return why a run waits or failed. The only step of a task has the task's name, which is left out. */
export const runDetails = (run: Schemas["RunRow"]) =>
  withoutPrefix(describeWaiting(run.waiting ?? ""), `${run.name}: `) ||
  displayReason(run.paused) ||
  (run.awaited_run && `run: ${run.awaited_run}`) ||
  withoutPrefix(displayReason(run.reason), "a step failed: ") ||
  (run.is_queued ? describeQueued(run) : "");

/** A run's id and its flow. Most ids start with the name of the flow, which then appears only there. */
export function RunName({ run, showFlow }: { run: Run; showFlow: boolean }) {
  const djangoTask = DJANGO_ARGUMENTS in run.params ? run.params.task : undefined;
  const name = djangoTask?.split(".").at(-1) ?? run.name;
  const suffix = withoutPrefix(run.run_id, name);
  const namesFlow = suffix !== run.run_id && !/^\w/.test(suffix);
  const isSplit = namesFlow && suffix.length > MAX_INLINE_SUFFIX;
  return (
    <>
      <Link
        className="name truncate"
        title={[run.run_id, djangoTask].filter(Boolean).join("\n")}
        aria-label={run.run_id}
        to={runUrl(run.run_id)}
      >
        {isSplit ? name : run.run_id}
        {isSplit && <span className="runs-suffix muted truncate">{suffix}</span>}
      </Link>
      {showFlow && !namesFlow && (
        <Link className="runs-flow muted small truncate wide-only" to={flowUrl(run.name)}>
          {run.name}
        </Link>
      )}
    </>
  );
}

export function Params({ params }: Pick<Run, "params">) {
  const djangoArguments = params[DJANGO_ARGUMENTS];
  if (djangoArguments !== undefined)
    return (
      <span className="runs-params truncate" title={djangoArguments}>
        {djangoArguments}
      </span>
    );
  const entries = Object.entries(params);
  return (
    <span className="runs-params truncate" title={entries.map((entry) => entry.join("=")).join("\n")}>
      {entries.map(([name, value]) => (
        <Fragment key={name}>
          <span className="muted">{name}=</span>
          {value}{" "}
        </Fragment>
      ))}
    </span>
  );
}

export function TenantLink({ tenant, keepsFilters }: { tenant: string; keepsFilters?: boolean }) {
  const { cursor: _, ...filters } = Object.fromEntries(useSearchParams()[0]);
  const to = keepsFilters
    ? `?${new URLSearchParams({ ...filters, tenant })}`
    : `/runs?${new URLSearchParams({ tenant })}`;
  return (
    <Link className="link" to={to}>
      {tenant}
    </Link>
  );
}

/** A run's error, or else what it waits for. */
export function Details({ run }: { run: Run }) {
  const details = runDetails(run);
  const text = [details, run.error_line].filter(Boolean).join("\n");
  return (
    <span className={run.status === "failed" ? "runs-details" : "runs-details muted"} title={text}>
      <ReasonText text={details} withoutPrefix="python." />
      {text.slice(details.length)}
    </span>
  );
}
