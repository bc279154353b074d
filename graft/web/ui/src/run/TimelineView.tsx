import { useQuery } from "@tanstack/react-query";
import { ChartGantt } from "lucide-react";
import { memo, useState } from "react";
import { Link } from "react-router";
import { api, type Schemas, unwrap } from "../api/client";
import { Async, Empty, Notice, shownStatus, StatusIcon, toneOf, useNow } from "../components";
import { formatCount, formatDuration, humanize } from "../lib/format";
import { useRunLocation } from "./location";
import { FailedItems, StepDuration, sum } from "./parts";
import { forRun, liveKey, type Run } from "./resources";
import "./timeline.css";

type Timeline = Schemas["Timeline"];

const MAX_TICKS = 6;
const DAY_MS = 86_400_000;
const TICK_MS = [
  1,
  2,
  5,
  10,
  20,
  50,
  100,
  200,
  500,
  ...[1000, 60_000].flatMap((unit) => [1, 2, 5, 10, 15, 30].map((count) => count * unit)),
  ...[1, 2, 6, 12].map((hours) => hours * 3_600_000),
];

/** Return round offsets within a duration. */
function ticks(spanMs: number): number[] {
  const interval = TICK_MS.find((ms) => spanMs / ms <= MAX_TICKS) ?? Math.ceil(spanMs / MAX_TICKS / DAY_MS) * DAY_MS;
  return Array.from({ length: Math.ceil(spanMs / interval) }, (_, index) => index * interval);
}

/** Return the time from the start of the axis, on which gaps have no length. */
const offsetOf = ({ since, gaps }: Timeline, at: number) =>
  gaps.reduce((offset, gap) => offset - Math.max(0, Math.min(at, gap.until ?? at) - gap.since), at - since);

const percentOf = (timeline: Timeline, offset: number) =>
  100 * Math.min(1, Math.max(0, offset / Math.max(1, offsetOf(timeline, timeline.until))));

/** Return the position of an interval on the time axis. */
function extent(timeline: Timeline, start: number, end?: number | null) {
  const percent = (at: number) => percentOf(timeline, offsetOf(timeline, at));
  return { left: `${percent(start)}%`, width: `${percent(end ?? timeline.until) - percent(start)}%` };
}

function describeGaps({ gaps, until }: Timeline): string {
  const totals = new Map<string, number>();
  for (const gap of gaps) totals.set(gap.status, (totals.get(gap.status) ?? 0) + (gap.until ?? until) - gap.since);
  return humanize([...totals].map(([status, ms]) => `${status} for ${formatDuration(ms)}`).join(", "));
}

/** The whole row is the link, so that the shortest bar is as easy to select as the longest. */
function Row({
  bar: { step, depth, attempts, critical_ms, omitted_items },
  timeline,
}: {
  bar: Schemas["TimelineBar"];
  timeline: Timeline;
}) {
  const { href, step: selected } = useRunLocation();
  const start = step.started_at ?? timeline.until;
  const items = sum(step.counts);
  return (
    <li data-row>
      <Link
        className="timeline-row"
        to={href({ step: step.path })}
        aria-current={step.path === selected}
        data-critical={critical_ms > 0}
      >
        <span className="row" style={{ paddingLeft: depth * 14 }} title={step.path}>
          <StatusIcon status={shownStatus(step)} />
          <span className="truncate">
            {step.name} <span className="muted">{step.label}</span>
          </span>
          <FailedItems counts={step.counts} />
          {critical_ms > 0 && <span className="sr-only">on the critical path</span>}
        </span>
        <span className="timeline-track">
          <span
            className={attempts.some(({ started_at }) => started_at >= start) ? "timeline-gap" : "timeline-bar"}
            data-shape={step.shape}
            data-tone={toneOf(shownStatus(step))}
            style={extent(timeline, start, step.ended_at)}
          />
          {attempts.map(({ number, outcome, started_at, ended_at }, index) => (
            <span
              key={index}
              className="timeline-bar"
              data-shape={step.shape}
              data-tone={toneOf(outcome || step.status)}
              data-replaced={started_at < start}
              title={`Attempt ${number}${started_at < start ? " before the retry" : ""}: ${humanize(outcome || step.status)}`}
              style={extent(timeline, started_at, ended_at)}
            />
          ))}
        </span>
        <span className="timeline-duration muted small">
          <StepDuration step={step} />
        </span>
      </Link>
      {0 < omitted_items && omitted_items < items && (
        <p className="timeline-note muted small" style={{ marginLeft: (depth + 1) * 14 }}>
          Failed and slowest: {formatCount(items - omitted_items)} of {formatCount(items)}
        </p>
      )}
    </li>
  );
}

const Chart = memo(function Chart({ timeline }: { timeline: Timeline }) {
  const [criticalOnly, setCriticalOnly] = useState(false);
  if (!timeline.bars.length) return <Empty icon={ChartGantt} title="No step has started" />;
  return (
    <>
      <div className="run-toolbar row wrap small">
        <span className="timeline-legend row wrap grow muted">
          <i data-critical="true" /> On the critical path <i /> Other steps
          {timeline.gaps.length > 0 && (
            <span className="row">
              <i className="timeline-break" /> {describeGaps(timeline)}
            </span>
          )}
        </span>
        <label className="row">
          <input type="checkbox" checked={criticalOnly} onChange={(event) => setCriticalOnly(event.target.checked)} />
          Critical path only
        </label>
      </div>
      {timeline.is_truncated && <Notice>This run is too large to show every step.</Notice>}
      <div className="timeline scroll">
        <div className="timeline-row timeline-axis muted small" aria-hidden>
          <span>Step</span>
          <span className="timeline-track">
            {ticks(offsetOf(timeline, timeline.until)).map((offset) => (
              <span key={offset} style={{ left: `${percentOf(timeline, offset)}%` }}>
                {offset ? formatDuration(offset) : 0}
              </span>
            ))}
          </span>
        </div>
        <div className="timeline-body">
          <div className="timeline-row timeline-breaks" aria-hidden>
            <span />
            <span className="timeline-track">
              {timeline.gaps.map(({ since }) => (
                <span key={since} className="timeline-break" style={{ left: extent(timeline, since).left }} />
              ))}
            </span>
          </div>
          <ol>
            {timeline.bars
              .filter((bar) => !criticalOnly || bar.critical_ms > 0)
              .map((bar) => (
                <Row key={bar.step.path} bar={criticalOnly ? { ...bar, omitted_items: 0 } : bar} timeline={timeline} />
              ))}
          </ol>
        </div>
      </div>
    </>
  );
});

export function TimelineView({ run }: { run: Run }) {
  const query = useQuery({
    queryKey: liveKey(run.run_id, "timeline"),
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/timeline", forRun(run.run_id))),
  });
  // Open bars keep growing between events.
  const ageMs = Math.max(0, useNow() - query.dataUpdatedAt);
  return (
    <Async query={query}>
      {(timeline) => <Chart timeline={run.ended_at ? timeline : { ...timeline, until: timeline.until + ageMs }} />}
    </Async>
  );
}
