import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { CalendarClock, History, Pause, Play, SearchX, Trash2 } from "lucide-react";
import { useState } from "react";
import { Link, NavigationType, useLocation, useNavigate, useNavigationType } from "react-router";
import { api, type Schemas, unwrap, useIdempotencyKey } from "../api/client";
import { LIVE } from "../api/queries";
import {
  ActionDialog,
  Async,
  Badge,
  Card,
  type Column,
  DialogButton,
  Empty,
  Facts,
  Field,
  Message,
  Notice,
  ReasonText,
  Table,
  Time,
} from "../components";
import { formatDuration, formatTime, humanize, plural } from "../lib/format";
import { displayReason } from "../lib/reasons";
import { useDebounced, useQueryParam, useUrlPaging } from "../lib/search";
import { runUrl } from "../lib/urls";
import { Pager, SearchInput } from "../run/paging";
import { useRuns } from "../runs/queries";
import { BackfillDialog } from "./BackfillDialog";
import type { Flow } from "./queries";

const PAGE_SIZE = 10;
const STATES = ["paused", "broken"] as const;

type Schedule = Schemas["ScheduleView"];

export const describeSchedule = ({ cron, description, tz, every_ms }: Schedule) =>
  cron ? `${description || cron} (${tz})` : `Every ${formatDuration(every_ms)}`;

export const lacksScheduler = (schedule: Schedule) => !schedule.paused && !schedule.has_scheduler;

export function SchedulerWarning({ schedules, app }: { schedules: readonly Schedule[]; app?: string }) {
  return (
    schedules.some(lacksScheduler) && (
      <Notice tone="warning">
        <strong>No scheduler is running, so scheduled runs will not start.</strong> Start one on this data directory
        with <code className="command">{app ? "graft worker MODULE:APP" : "graft deploy FLOW --detach"}</code> or{" "}
        <code className="command">graft serve</code>.
      </Notice>
    )
  );
}

const HISTORY: Column<Schemas["MomentView"]>[] = [
  { title: "Scheduled time", className: "numeric", cell: ({ at }) => formatTime(at) },
  {
    title: "Run",
    cell: ({ run_id }) =>
      run_id ? (
        <Link className="name truncate" to={runUrl(run_id)}>
          {run_id}
        </Link>
      ) : (
        <Badge>Not started</Badge>
      ),
  },
  {
    title: "Details",
    className: "muted",
    cell: ({ why = "", missed_before: before }) => (
      <>
        <ReasonText text={displayReason(why)} />
        {!!before && ` (${before} before it ${before === 1 ? "was" : "were"} missed)`}
      </>
    ),
  },
];

function PauseButton({ name, pause }: { name: string; pause: boolean }) {
  const verb = pause ? "pause" : "unpause";
  const submit = (form: FormData) =>
    unwrap(
      api.POST(`/api/v1/schedules/{name}/${verb}`, {
        params: { path: { name } },
        body: { reason: String(form.get("reason")) },
      }),
    );
  return (
    <DialogButton
      small
      icon={pause ? Pause : CalendarClock}
      dialog={(onClose) => (
        <ActionDialog
          title={`${humanize(verb)} ${name}?`}
          confirm={`${humanize(verb)} schedule`}
          action={submit}
          obsolete={`Another user has ${verb}d ${name}.`}
          onClose={onClose}
        >
          <p>Runs missed while paused are not backfilled.</p>
          <Field label="Reason" note="optional">
            <input name="reason" />
          </Field>
        </ActionDialog>
      )}
    >
      {humanize(verb)}
    </DialogButton>
  );
}

function RunNowDialog({ name, onClose }: { name: string; onClose: () => void }) {
  const navigate = useNavigate();
  const headers = useIdempotencyKey();
  const trigger = () => unwrap(api.POST("/api/v1/schedules/{name}/trigger", { params: { path: { name } }, headers }));
  return (
    <ActionDialog
      title={`Run ${name} now?`}
      confirm="Start run"
      action={trigger}
      onDone={(run) => navigate(runUrl(run.run_id))}
      onClose={onClose}
    >
      <p>
        This starts an extra run with the schedule's params, unless one of its runs is active. With the overlap policy
        “queue”, it then waits its turn.
      </p>
    </ActionDialog>
  );
}

function WaitingRuns({ schedule: { name, flow, waiting_runs } }: { schedule: Schedule }) {
  // A paused run has left the queue of its key, so `waiting_runs` omits it.
  const paused = useRuns({ name: flow, where: `schedule == '${name}' and paused != ''`, live: true, limit: 1000 });
  const count = waiting_runs + (paused.data?.items.length ?? 0);
  const where = `schedule == '${name}' and (queued or paused != '')`;
  return (
    count > 0 && (
      <Notice tone="warning">
        {plural(count, "waiting run")} will still start, unless you{" "}
        <Link to={`/runs?${new URLSearchParams({ where })}`}>cancel them</Link>.
      </Notice>
    )
  );
}

function DeleteButton({ schedule }: { schedule: Schedule }) {
  const { name } = schedule;
  const remove = () => unwrap(api.DELETE("/api/v1/schedules/{name}", { params: { path: { name } } }));
  return (
    <DialogButton
      small
      icon={Trash2}
      aria-label={`Delete ${name}`}
      dialog={(onClose) => (
        <ActionDialog
          danger
          title={`Delete ${name}?`}
          confirm="Delete schedule"
          action={remove}
          success={`Deleted ${name}`}
          onClose={onClose}
        >
          <p>Its runs continue, and a program can create it again.</p>
          <WaitingRuns schedule={schedule} />
        </ActionDialog>
      )}
    />
  );
}

function StatusBadge({ schedule }: { schedule: Schedule }) {
  if (schedule.paused) return <Badge tone="warning">Paused</Badge>;
  if (schedule.problem) return <Badge tone="danger">Cannot start</Badge>;
  return lacksScheduler(schedule) ? <Badge tone="warning">No scheduler</Badge> : <Badge tone="success">Active</Badge>;
}

function ScheduleCard({ schedule }: { schedule: Schedule }) {
  const { name, cron, paused, next_at, past, problem } = schedule;
  // The key closes an open dialog if another user pauses or unpauses first.
  const actions = (
    <>
      <PauseButton key={paused} name={name} pause={!paused} />
      <DialogButton small icon={History} dialog={(onClose) => <BackfillDialog schedule={schedule} onClose={onClose} />}>
        Backfill
      </DialogButton>
      <DialogButton small icon={Play} dialog={(onClose) => <RunNowDialog name={name} onClose={onClose} />}>
        Run now
      </DialogButton>
      {schedule.is_dynamic && <DeleteButton schedule={schedule} />}
    </>
  );
  return (
    <Card flush title={name} actions={actions}>
      <div className="card-body">
        <Facts
          items={{
            Status: (
              <>
                <StatusBadge schedule={schedule} /> {displayReason(paused)}
              </>
            ),
            Problem: problem && <Message text={problem} />,
            Schedule: describeSchedule(schedule),
            Cron: cron && <code>{cron}</code>,
            "Next run": next_at && (
              <>
                {formatTime(next_at)} (<Time isDue at={next_at} />)
              </>
            ),
            Source: schedule.is_dynamic && "Created by a program",
            Tenant: schedule.tenant,
            "Params of the next run": Object.keys(schedule.params).length > 0 && (
              <code>{JSON.stringify(schedule.params)}</code>
            ),
            Overlap: humanize(schedule.overlap),
            "Catch-up": humanize(schedule.catch_up),
            Jitter: schedule.jitter_ms > 0 && formatDuration(schedule.jitter_ms),
          }}
        />
      </div>
      {past.length > 0 && (
        <Table label="Recent scheduled times" rows={past.toReversed()} rowKey={(_, index) => index} columns={HISTORY} />
      )}
    </Card>
  );
}

/** A program may create thousands of schedules, so they are read a page at a time. */
function SchedulePages({ flow, isSearchable }: { flow: string; isSearchable: boolean }) {
  const [saved, saveSearch] = useQueryParam("search", { replace: true });
  const [text, setText] = useState(saved);
  // A link or the Back button may change the search while this page is open. Typing only replaces the location.
  const { key } = useLocation();
  const isReplaced = useNavigationType() === NavigationType.Replace;
  const [seenKey, setSeenKey] = useState(key);
  if (key !== seenKey) {
    setSeenKey(key);
    if (!isReplaced) setText(saved);
  }
  const search = useDebounced(text);
  const [stateParam, setState] = useQueryParam("state");
  const state = STATES.find((known) => known === stateParam);
  const paging = useUrlPaging();
  const request = { flow, search, state, cursor: paging.cursor, limit: PAGE_SIZE };
  const query = useQuery({
    ...LIVE,
    queryKey: ["schedules", request],
    placeholderData: keepPreviousData,
    queryFn: () => unwrap(api.GET("/api/v1/schedules", { params: { query: request } })),
  });
  function onSearch(value: string) {
    setText(value);
    saveSearch(value);
  }
  return (
    <>
      {(isSearchable || text || state) && (
        <div className="row">
          <SearchInput label="Search schedules" value={text} onChange={onSearch} />
          <select aria-label="State" value={state ?? ""} onChange={(event) => setState(event.target.value)}>
            <option value="">All states</option>
            <option value="paused">Paused</option>
            <option value="broken">Cannot start</option>
          </select>
          {state && !query.isPlaceholderData && query.data && (
            <span className="muted small">{query.data.total} found</span>
          )}
        </div>
      )}
      <Async query={query}>
        {({ items, next_cursor }) => (
          <>
            {items.map((schedule) => (
              <ScheduleCard key={schedule.name} schedule={schedule} />
            ))}
            {!items.length && <Empty icon={SearchX} title="No matching schedules" />}
            <Pager paging={paging} next={next_cursor} />
          </>
        )}
      </Async>
    </>
  );
}

export function Schedules({ flow: { name, schedules, deployment } }: { flow: Flow }) {
  if (!schedules.length)
    return (
      <Card>
        <Empty icon={CalendarClock} title="No schedules">
          Declare <code>schedules</code> in the flow, then {deployment?.app ? "ship a release of its app" : "deploy it"}
          .
        </Empty>
      </Card>
    );
  return (
    <>
      <SchedulerWarning schedules={schedules} app={deployment?.app} />
      <SchedulePages flow={name} isSearchable={schedules.length > 1} />
    </>
  );
}
