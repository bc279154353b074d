import { useQuery } from "@tanstack/react-query";
import { Workflow } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "react-router";
import { api, type Schemas, unwrap } from "../api/client";
import { LIVE } from "../api/queries";
import { Async, Badge, Card, Empty, Page, Stats, StatusIcon, Time } from "../components";
import { describeSchedule, lacksScheduler, SchedulerWarning } from "../flows/Schedules";
import { subjectOf } from "../inbox/subject";
import { formatCount, formatDuration } from "../lib/format";
import { isFinal } from "../lib/statuses";
import { flowUrl, runUrl } from "../lib/urls";
import { runDetails } from "../runs/RunList";

const MAX_ROUTINE_ENTRIES = 4; // of the lists that need no attention

interface Entry {
  to: string;
  status: string;
  title: string;
  detail: string;
  badge?: ReactNode;
  aside: ReactNode;
}

interface PanelProps {
  title: string;
  entries: Entry[];
  total?: number;
  all?: string;
  empty: string;
}

function Panel({ title, entries, total = 0, all, empty }: PanelProps) {
  return (
    <Card
      flush
      title={title}
      actions={
        all && (
          <Link className="muted small" to={all}>
            View all
          </Link>
        )
      }
    >
      {entries.map((entry, index) => (
        <div key={index} className="entry" data-row>
          <Link className="row" to={entry.to}>
            <StatusIcon status={entry.status} />
            <div className="grow">
              <div className="row">
                <strong className="truncate">{entry.title}</strong>
                {entry.badge}
              </div>
              <div className="muted small truncate" title={entry.detail}>
                {entry.detail}
              </div>
            </div>
            <span className="muted small numeric">{entry.aside}</span>
          </Link>
        </div>
      ))}
      {total > entries.length && <p className="entry muted">and {formatCount(total - entries.length)} more</p>}
      {!entries.length && <p className="card-body muted">{empty}</p>}
    </Card>
  );
}

const runEntry = (run: Schemas["RunRow"]): Entry => ({
  to: runUrl(run.run_id),
  status: run.status,
  title: run.name,
  detail: [run.run_id, run.error_line || runDetails(run)].filter(Boolean).join(" · "),
  badge: run.tolerated > 0 && <Badge tone="warning">{formatCount(run.tolerated)} failed</Badge>,
  aside: isFinal(run.status) ? <Time at={run.ended_at} /> : formatDuration(run.took_ms),
});

const failureEntry = ({ run, failures }: Schemas["FailingFlow"]): Entry => ({
  ...runEntry(run),
  badge: failures > 1 && <Badge tone="danger">{failures} in a row</Badge>,
});

const inboxEntry = (item: Schemas["InboxItem"]): Entry => ({
  to: subjectOf(item).url,
  status: "waiting",
  title: item.ask || item.path,
  detail: [item.run_id, item.path].filter(Boolean).join(" · "),
  aside: <Time at={item.since} />,
});

const lateEntry = (item: Schemas["LateItem"]): Entry => ({
  to: item.run_id ? runUrl(item.run_id) : `${flowUrl(item.name)}/schedules`,
  status: "late",
  title: item.run_id ?? item.schedule ?? item.name,
  detail: item.detail,
  aside: <Time at={item.since} />,
});

const scheduleEntry = (schedule: Schemas["ScheduleView"]): Entry => ({
  to: `${flowUrl(schedule.flow)}/schedules`,
  status: "scheduled",
  title: schedule.name,
  detail: describeSchedule(schedule),
  badge: lacksScheduler(schedule) && <Badge tone="warning">No scheduler</Badge>,
  aside: <Time at={schedule.next_at} />,
});

function Summary({ overview }: { overview: Schemas["Overview"] }) {
  if (!overview.recent.length && !overview.upcoming.length)
    return (
      <Card>
        <Empty
          icon={Workflow}
          tone="active"
          title="Welcome to Graft"
          action={
            <Link className="button" to="/flows">
              Browse flows
            </Link>
          }
        >
          Nothing has run yet. Try <code>graft run flow.toml</code>, or <code>graft deploy flow.toml</code> to start it
          from here.
        </Empty>
      </Card>
    );
  return (
    <>
      <SchedulerWarning schedules={overview.upcoming} />
      <Stats
        items={[
          { label: "Failing flows", value: overview.failing_count, tone: "danger" },
          { label: "Waiting for input", value: overview.waiting_count, tone: "warning" },
          { label: "Running", value: overview.running_count, tone: "active" },
          { label: "Late", value: overview.late_count, tone: "warning" },
        ]}
      />
      <div className="columns">
        <Panel
          title="Failing"
          entries={overview.failing.map(failureEntry)}
          total={overview.failing_count}
          all="/runs?where=status in ['failed', 'timed_out']"
          empty="No flow is failing."
        />
        <Panel
          title="Waiting for input"
          entries={overview.waiting.map(inboxEntry)}
          total={overview.waiting_count}
          all="/inbox"
          empty="Nothing needs an approval or a decision."
        />
        <Panel
          title="Running"
          entries={overview.running.map(runEntry)}
          total={overview.running_count}
          all="/runs?status=unfinished"
          empty="Nothing is running."
        />
        <Panel
          title="Late"
          entries={overview.late.map(lateEntry)}
          total={overview.late_count}
          empty={
            overview.upcoming.some(lacksScheduler)
              ? "Nothing is late yet, but no scheduler is running."
              : "All runs and schedules are on time."
          }
        />
        <Panel
          title="Latest runs"
          entries={overview.recent.slice(0, MAX_ROUTINE_ENTRIES).map(runEntry)}
          all="/runs"
          empty="No runs yet."
        />
        <Panel
          title="Up next"
          entries={overview.upcoming.slice(0, MAX_ROUTINE_ENTRIES).map(scheduleEntry)}
          empty="Nothing is scheduled."
        />
      </div>
    </>
  );
}

export function OverviewPage() {
  const query = useQuery({ ...LIVE, queryKey: ["overview"], queryFn: () => unwrap(api.GET("/api/v1/overview")) });
  return (
    <Page title="Overview">
      <Async query={query}>{(overview) => <Summary overview={overview} />}</Async>
    </Page>
  );
}
