import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { Grid3x3 } from "lucide-react";
import type { KeyboardEvent } from "react";
import { Link } from "react-router";
import { api, type Schemas, unwrap } from "../api/client";
import { LIVE } from "../api/queries";
import { Async, Card, Empty, Notice, shownStatus, toneOf } from "../components";
import { formatDuration, formatTime, humanize, plural } from "../lib/format";
import { useQueryParam } from "../lib/search";
import { runUrl, stepUrl } from "../lib/urls";
import { useFlow } from "./queries";

type Run = Schemas["RunDuration"];

const LIMITS = [30, 60, 100];
const LEGEND = {
  succeeded: "Succeeded",
  failed: "Failed or parked",
  running: "Running",
  queued: "Queued",
  waiting: "Waiting",
  skipped: "Skipped or cancelled",
};
const MOVES: Record<string, [number, number]> = {
  ArrowUp: [-1, 0],
  ArrowDown: [1, 0],
  ArrowLeft: [0, -1],
  ArrowRight: [0, 1],
};

export function describeRun(run: Run): string {
  const details = [
    humanize(shownStatus(run)),
    run.tolerated && plural(run.tolerated, "tolerated failure"),
    formatDuration(run.took_ms),
    run.scheduled_for ? `scheduled for ${formatTime(run.scheduled_for)}` : formatTime(run.started_at),
  ];
  return `${run.run_id}: ${details.filter(Boolean).join(", ")}`;
}

/** Return a label for each scheduled run, in its schedule's time zone. It includes the time if dates repeat. */
function scheduleLabels(runs: readonly Run[], schedules: readonly Schemas["ScheduleView"][]): string[] {
  function label({ schedule, scheduled_for }: Run, time: Intl.DateTimeFormatOptions = {}) {
    if (!scheduled_for) return "";
    const options = { month: "short", day: "numeric", ...time } as const;
    const timeZone = schedules.find(({ name, cron }) => cron && name === schedule)?.tz;
    try {
      return new Date(scheduled_for).toLocaleString(undefined, { ...options, timeZone });
    } catch {
      return new Date(scheduled_for).toLocaleString(undefined, options); // the browser does not know that zone
    }
  }
  const dates = runs.map((run) => label(run));
  const repeats = dates.some((date, index) => date && dates.indexOf(date) < index);
  return repeats ? runs.map((run) => label(run, { hour: "2-digit", minute: "2-digit", hourCycle: "h23" })) : dates;
}

/** Move the focus with the arrow keys, skipping empty cells. The whole grid is one tab stop. */
function moveFocus(event: KeyboardEvent<HTMLTableElement>) {
  const move = MOVES[event.key];
  const origin = (event.target as Element).closest<HTMLTableCellElement>("td, th");
  if (!move || !origin) return;
  event.preventDefault();
  const row = origin.closest("tr")!.rowIndex;
  for (let distance = 1; ; distance++) {
    const cell = event.currentTarget.rows[row + move[0] * distance]?.cells[origin.cellIndex + move[1] * distance];
    const link = cell?.querySelector("a");
    if (link || !cell) return link?.focus();
  }
}

function Cell({ runId, path, cell }: { runId: string; path: string; cell: Schemas["GridCell"] }) {
  const details = [
    humanize(shownStatus(cell)),
    cell.took_ms !== null && formatDuration(cell.took_ms),
    cell.attempt > 1 && `attempt ${cell.attempt}`,
    ...Object.entries(cell.counts).map(([status, count]) => `${count} ${status}`),
  ];
  return (
    <Link
      className="grid-cell"
      tabIndex={-1}
      to={stepUrl(runId, path)}
      data-tone={toneOf(shownStatus(cell))}
      data-has-failures={!!cell.counts.failed}
      title={`${path} in ${runId}: ${details.filter(Boolean).join(", ")}`}
    />
  );
}

function GridTable({ name, grid }: { name: string; grid: Schemas["FlowGrid"] }) {
  const labels = scheduleLabels(grid.runs, useFlow(name).data?.schedules ?? []);
  const longest = Math.max(1, ...grid.runs.map((run) => run.took_ms));
  const columns = [...grid.runs.entries()].reverse();
  return (
    <div className="grid-scroll scroll">
      <table className="grid" aria-label="Steps by run" onKeyDown={moveFocus}>
        <thead>
          <tr>
            <th scope="col">
              <div className="row muted small">
                <span className="grow">Step</span>Median
              </div>
            </th>
            {columns.map(([index, run]) => (
              <th key={run.run_id} scope="col">
                <Link
                  className="grid-bar"
                  to={runUrl(run.run_id)}
                  tabIndex={index ? -1 : 0}
                  title={describeRun(run)}
                  data-tone={toneOf(shownStatus(run))}
                  data-has-failures={run.tolerated > 0}
                >
                  <span style={{ height: `${(100 * run.took_ms) / longest}%` }} />
                </Link>
                {labels[index] && <span className="grid-label muted numeric">{labels[index]}</span>}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {grid.rows.map((row) => (
            <tr key={row.path}>
              <th scope="row">
                <div className="row" style={{ paddingLeft: row.depth * 14 }}>
                  <span className="grow truncate" title={row.path}>
                    {row.name}
                  </span>
                  <span className="muted small numeric">{row.median_ms !== null && formatDuration(row.median_ms)}</span>
                </div>
              </th>
              {columns.map(([index, { run_id }]) => (
                <td key={run_id}>
                  {row.cells[index] ? (
                    <Cell runId={run_id} path={row.path} cell={row.cells[index]} />
                  ) : (
                    <span className="grid-cell" />
                  )}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

export function Grid({ name }: { name: string }) {
  const [chosen, setLimit] = useQueryParam("runs");
  const limit = LIMITS.find((limit) => limit === Number(chosen)) ?? LIMITS[0];
  const query = useQuery({
    ...LIVE,
    queryKey: ["grid", name, limit],
    placeholderData: keepPreviousData,
    queryFn: () => unwrap(api.GET("/api/v1/flows/{name}/grid", { params: { path: { name }, query: { limit } } })),
  });
  const actions = (
    <>
      {Object.entries(LEGEND).map(([status, label]) => (
        <span key={status} className="legend row muted small wide-only">
          <span className="dot" data-tone={toneOf(status)} />
          {label}
        </span>
      ))}
      <span className="legend row muted small wide-only">
        <span className="dot" data-tone="success" data-has-failures="true" />
        Tolerated failures
      </span>
      <select aria-label="Runs shown" value={limit} onChange={(event) => setLimit(event.target.value)}>
        {LIMITS.map((limit) => (
          <option key={limit} value={limit}>
            Last {limit} runs
          </option>
        ))}
      </select>
    </>
  );
  return (
    <Card title="Recent runs" actions={actions}>
      <Async query={query}>
        {(grid) =>
          grid.runs.length ? (
            <GridTable name={name} grid={grid} />
          ) : (
            <Empty icon={Grid3x3} title="No runs yet">
              Each run adds a column with the status of its steps.
            </Empty>
          )
        }
      </Async>
      {query.data?.is_truncated && <Notice>Only the first {query.data.rows.length} steps are shown.</Notice>}
    </Card>
  );
}
