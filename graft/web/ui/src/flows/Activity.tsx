import { useQuery } from "@tanstack/react-query";
import { Link } from "react-router";
import { api, type Schemas, unwrap } from "../api/client";
import { LIVE } from "../api/queries";
import { Async, Card, Stats, Time, shownStatus, toneOf } from "../components";
import { formatDuration, formatTime, plural } from "../lib/format";
import { isFinal } from "../lib/statuses";
import { flowUrl, runUrl } from "../lib/urls";
import { Panel, runEntry } from "../overview/Panel";
import { useRuns } from "../runs/queries";
import { describeRun, Grid } from "./Grid";
import { type Flow, useQueues } from "./queries";
import { describePeriod, QueueStats } from "./Queues";

const MAX_INTERRUPTED = 5;

/** Format a rate from 0 to 1. It never rounds failures away. */
const formatRate = (rate: number) => `${rate < 1 ? Math.min(99, Math.round(rate * 100)) : 100}%`;

function DurationChart({ runs }: { runs: Schemas["RunDuration"][] }) {
  const longest = Math.max(1, ...runs.map((run) => run.took_ms));
  const points = runs.map((run, index) => ({
    run,
    x: (100 * index) / (runs.length - 1),
    y: 100 - (100 * run.took_ms) / longest,
  }));
  const successes = points.filter(({ run }) => run.status === "succeeded");
  return (
    <figure className="chart muted small">
      <div className="chart-axis numeric">
        <span>{formatDuration(longest)}</span>
        <span>{formatDuration(longest / 2)}</span>
        <span>0</span>
      </div>
      <div className="chart-plot">
        <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden>
          <path d="M0 0H100M0 50H100M0 100H100" />
          <polyline points={successes.map(({ x, y }) => `${x},${y}`).join(" ")} />
        </svg>
        {points.map(({ run, x, y }) => (
          <Link
            key={run.run_id}
            to={runUrl(run.run_id)}
            tabIndex={-1}
            title={describeRun(run)}
            style={{ left: `${x}%`, top: `${y}%` }}
          >
            <span className="dot" data-tone={toneOf(shownStatus(run))} />
          </Link>
        ))}
      </div>
      <figcaption className="row">
        <span className="grow">{formatTime(runs[0]!.scheduled_for ?? runs[0]!.started_at)}</span>
        <span className="wide-only">{formatTime(runs.at(-1)!.scheduled_for ?? runs.at(-1)!.started_at)}</span>
      </figcaption>
    </figure>
  );
}

/** A flow's headline figures, grid and duration trend. */
export function Activity({ flow: { name, last_run } }: { flow: Flow }) {
  const interrupted = useRuns({ name, status: "interrupted", limit: MAX_INTERRUPTED }).data?.items ?? [];
  const query = useQuery({
    ...LIVE,
    queryKey: ["trends", name],
    queryFn: () => unwrap(api.GET("/api/v1/flows/{name}/trends", { params: { path: { name } } })),
  });
  const finished = query.data?.runs.filter((run) => isFinal(run.status)).reverse() ?? [];
  const queues = useQueues()?.filter((queue) => queue.flow === name) ?? [];
  const note = query.data?.runs.length ? `last ${plural(query.data.runs.length, "run")}` : "";
  return (
    <>
      <Panel
        title="Needs a resume"
        entries={interrupted.map(runEntry)}
        all={`${flowUrl(name)}/runs?status=interrupted`}
      />
      <QueueStats queues={queues} />
      <Async query={query}>
        {({ success_rate, success_period_ms, median_ms, p95_ms }) => (
          <Stats
            items={[
              { label: "Last run", value: <Time at={last_run?.started_at} /> },
              {
                label: "Success rate",
                value: success_rate === null ? null : formatRate(success_rate),
                note: success_period_ms ? describePeriod(success_period_ms) : note,
              },
              { label: "Median duration", value: median_ms && formatDuration(median_ms), note },
              { label: "95th percentile", value: p95_ms && formatDuration(p95_ms), note },
            ]}
          />
        )}
      </Async>
      <Grid name={name} />
      {finished.length > 1 && (
        <Card
          title="Duration trend"
          actions={<span className="muted small">Last {plural(finished.length, "finished run")}</span>}
        >
          <DurationChart runs={finished} />
        </Card>
      )}
    </>
  );
}
