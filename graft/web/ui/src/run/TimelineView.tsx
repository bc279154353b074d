import { useQuery } from "@tanstack/react-query";
import { ChartGantt } from "lucide-react";
import { memo, useState } from "react";
import { Link } from "react-router";
import { api, type Schemas, unwrap } from "../api/client";
import { Async, Empty, Notice, StatusIcon, toneOf, useNow } from "../components";
import { formatDuration, humanize } from "../lib/format";
import { useRunLocation } from "./location";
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

/** Return the position of an interval on the time axis. */
function extent({ since, until }: Timeline, start: number, end?: number | null) {
  const percent = (at: number) => 100 * Math.min(1, Math.max(0, (at - since) / Math.max(1, until - since)));
  return { left: `${percent(start)}%`, width: `${percent(end ?? until) - percent(start)}%` };
}

/** The whole row is the link, so that the shortest bar is as easy to select as the longest. */
function Row({
  bar: { step, depth, attempts, critical_ms },
  timeline,
}: {
  bar: Schemas["TimelineBar"];
  timeline: Timeline;
}) {
  const { href, step: selected } = useRunLocation();
  const start = Math.min(step.started_at ?? timeline.until, attempts[0]?.started_at ?? Infinity);
  return (
    <li data-row>
      <Link
        className="timeline-row"
        to={href({ step: step.path })}
        aria-current={step.path === selected}
        data-critical={critical_ms > 0}
      >
        <span className="row" style={{ paddingLeft: depth * 14 }} title={step.path}>
          <StatusIcon status={step.status} />
          <span className="truncate">
            {step.name} <span className="muted">{step.label}</span>
          </span>
          {critical_ms > 0 && <span className="sr-only">on the critical path</span>}
        </span>
        <span className="timeline-track">
          <span
            className={attempts.length ? "timeline-gap" : "timeline-bar"}
            data-shape={step.shape}
            data-tone={toneOf(step.status)}
            style={extent(timeline, start, step.ended_at)}
          />
          {attempts.map(({ number, outcome, started_at, ended_at }, index) => (
            <span
              key={index}
              className="timeline-bar"
              data-shape={step.shape}
              data-tone={toneOf(outcome || step.status)}
              title={`Attempt ${number}: ${humanize(outcome || step.status)}`}
              style={extent(timeline, started_at, ended_at)}
            />
          ))}
        </span>
        <span className="muted numeric small">{formatDuration((step.ended_at ?? timeline.until) - start)}</span>
      </Link>
    </li>
  );
}

const Chart = memo(function Chart({ timeline }: { timeline: Timeline }) {
  const [criticalOnly, setCriticalOnly] = useState(false);
  if (!timeline.bars.length) return <Empty icon={ChartGantt} title="No step has started" />;
  return (
    <>
      <div className="run-toolbar row wrap small">
        <span className="timeline-legend row grow muted">
          <i data-critical="true" /> On the critical path <i /> Other steps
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
            {ticks(timeline.until - timeline.since).map((offset) => (
              <span key={offset} style={{ left: extent(timeline, timeline.since + offset).left }}>
                {offset ? formatDuration(offset) : 0}
              </span>
            ))}
          </span>
        </div>
        <ol>
          {timeline.bars
            .filter((bar) => !criticalOnly || bar.critical_ms > 0)
            .map((bar) => (
              <Row key={bar.step.path} bar={bar} timeline={timeline} />
            ))}
        </ol>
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
