import { CalendarClock, History, Pause, Play } from "lucide-react";
import { Link, useNavigate } from "react-router";
import { api, type Schemas, unwrap, useIdempotencyKey } from "../api/client";
import {
  ActionDialog,
  Badge,
  Card,
  type Column,
  DialogButton,
  Empty,
  Facts,
  Field,
  Notice,
  Table,
  Time,
} from "../components";
import { formatDuration, formatTime, humanize } from "../lib/format";
import { displayReason } from "../lib/reasons";
import { runUrl } from "../lib/urls";
import { BackfillDialog } from "./BackfillDialog";
import type { Flow } from "./queries";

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
    cell: ({ why, missed }) => [displayReason(why ?? ""), missed && `${missed} missed`].filter(Boolean).join(", "),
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
      <p>This starts an extra run with the schedule's params, unless an active run of the schedule would overlap it.</p>
    </ActionDialog>
  );
}

function ScheduleCard({ schedule }: { schedule: Schedule }) {
  const { name, cron, paused, next_at, past } = schedule;
  const status = paused ? "Paused" : lacksScheduler(schedule) ? "No scheduler" : "Active";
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
    </>
  );
  return (
    <Card flush title={name} actions={actions}>
      <div className="card-body">
        <Facts
          items={{
            Status: (
              <>
                <Badge tone={status === "Active" ? "success" : "warning"}>{status}</Badge> {displayReason(paused)}
              </>
            ),
            Schedule: describeSchedule(schedule),
            Cron: cron && <code>{cron}</code>,
            "Next run": next_at && (
              <>
                {formatTime(next_at)} (<Time at={next_at} />)
              </>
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

export function Schedules({ flow: { schedules, deployment } }: { flow: Flow }) {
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
      {schedules.map((schedule) => (
        <ScheduleCard key={schedule.name} schedule={schedule} />
      ))}
    </>
  );
}
