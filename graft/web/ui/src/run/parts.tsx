/** Small components that several views of a run share. */

import { ChevronRight } from "lucide-react";
import { Fragment, type ReactNode } from "react";
import { Link } from "react-router";
import type { Schemas } from "../api/client";
import { Code, Duration, Facts, Json, Reason, Time, toneOf } from "../components";
import { formatCount, formatDuration, formatTime } from "../lib/format";
import { lineage, useRunLocation } from "./location";

export const sum = (counts: Record<string, number>) => Object.values(counts).reduce((total, count) => total + count, 0);

export const describeCounts = (counts: Record<string, number>) =>
  Object.entries(counts)
    .filter(([, count]) => count)
    .map(([status, count]) => `${formatCount(count)} ${status.replace("_", " ")}`)
    .join(", ");

/** The number of failed items of a map or loop, if there are any. */
export function FailedItems({ counts: { failed } }: { counts: Record<string, number> }) {
  return !!failed && <span className="run-failed-items">{formatCount(failed)} failed</span>;
}

/** A bar that is divided by status. Even one failure among many items remains visible. */
export function CountsBar({ counts }: { counts: Record<string, number> }) {
  const label = describeCounts(counts) || "Empty";
  return (
    <span className="run-counts" role="img" aria-label={label} title={label}>
      {Object.entries(counts).map(
        ([status, count]) => count > 0 && <span key={status} data-tone={toneOf(status)} style={{ flexGrow: count }} />,
      )}
    </span>
  );
}

export function StepLink({ path, children }: { path: string; children?: ReactNode }) {
  const { href } = useRunLocation();
  return (
    <Link className="step-link" to={href({ step: path })}>
      {children ?? path}
    </Link>
  );
}

/** Links to the steps that enclose `path`, each followed by a separator. */
export function Ancestors({ path, to }: { path: string; to: (path: string) => string }) {
  return lineage(path)
    .slice(0, -1)
    .map((ancestor) => (
      <Fragment key={ancestor.path}>
        <Link to={to(ancestor.path)}>{ancestor.name}</Link>
        <ChevronRight />
      </Fragment>
    ));
}

export function Section({ title, action, children }: { title: string; action?: ReactNode; children: ReactNode }) {
  return (
    <section className="run-section stack" aria-label={title}>
      <div className="row">
        <h3 className="grow">{title}</h3>
        {action}
      </div>
      {children}
    </section>
  );
}

const MAX_INLINE_LENGTH = 44;

function Value({ value }: { value: unknown }) {
  const json = JSON.stringify(value);
  if (json.length <= MAX_INLINE_LENGTH) return <code>{json}</code>;
  return typeof value === "string" ? <Code>{value}</Code> : <Json value={value} />;
}

export function Values({ values }: { values: Record<string, unknown> }) {
  const entries = Object.entries(values).map(([name, value]) => [name, <Value key={name} value={value} />]);
  return entries.length ? <Facts items={Object.fromEntries(entries)} /> : <p className="muted">None</p>;
}

export function Causes({ causes }: { causes: readonly Schemas["Cause"][] }) {
  return (
    <ul className="run-causes">
      {causes.map(({ text, steps, until }, index) => (
        <li key={index}>
          <Reason text={text} />
          {!!until && (
            <span className="muted">
              {" "}
              · due <Time isDue at={until} />
            </span>
          )}
          <div className="row wrap small">
            {steps?.slice(0, 8).map((path) => (
              <StepLink key={path} path={path} />
            ))}
          </div>
        </li>
      ))}
    </ul>
  );
}

const CLOCK = new Intl.DateTimeFormat("en", {
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  fractionalSecondDigits: 3,
  hourCycle: "h23",
});

/** A time of day with milliseconds, and the date as its tooltip. */
export function ClockTime({ at }: { at: number }) {
  return (
    Number.isFinite(at) && (
      <time className="mono muted" title={formatTime(at)}>
        {CLOCK.format(at)}
      </time>
    )
  );
}

/** The duration of a step. It is unknown for an unfinished step in an interrupted run, or at an earlier event. */
export function StepDuration({ step }: { step: Schemas["StepNode"] }) {
  const { at } = useRunLocation();
  if (step.status === "skipped") return null;
  if (step.took_ms !== null) return <span className="numeric">{formatDuration(step.took_ms)}</span>;
  return step.counting_from !== null && at === undefined && <Duration start={step.counting_from} />;
}
