import { useQuery } from "@tanstack/react-query";
import { Workflow } from "lucide-react";
import { Link } from "react-router";
import { api, type Schemas, unwrap } from "../api/client";
import { LIVE } from "../api/queries";
import { NamedQueues } from "../apps/NamedQueues";
import { useNamedQueues } from "../apps/queries";
import { Async, Badge, Card, Empty, Message, Notice, Page, Stats, Time } from "../components";
import { useQueues } from "../flows/queries";
import { queuedRunsUrl, QueueTable, total } from "../flows/Queues";
import { describeSchedule, lacksScheduler, SchedulerWarning } from "../flows/Schedules";
import { askOf, subjectOf } from "../inbox/subject";
import { plural } from "../lib/format";
import { displayReason } from "../lib/reasons";
import { appUrl, flowUrl, runUrl, scheduleUrl } from "../lib/urls";
import { Failing } from "./Failing";
import { type Entry, Panel, runEntry } from "./Panel";

const MAX_ROUTINE_ENTRIES = 4; // of the lists that need no attention

const triggerEntry = (item: Schemas["BrokenTrigger"]): Entry => ({
  to: `${flowUrl(item.name)}/triggers`,
  status: "quarantined",
  title: `${item.name}: ${item.trigger}`,
  detail: displayReason(item.detail),
  aside: item.at && <Time at={item.at} />,
});

const appEntry = (item: Schemas["UnservedApp"]): Entry => ({
  to: appUrl(item.app),
  status: "waiting",
  title: item.app,
  detail: displayReason(item.detail),
  badge: <Badge tone="warning">{plural(item.runs, "run")}</Badge>,
  aside: <Time at={item.since} />,
});

const inboxEntry = (item: Schemas["InboxItem"]): Entry => ({
  to: subjectOf(item).url,
  status: item.kind === "invalid_schedule" ? "quarantined" : "waiting",
  title: item.kind === "approval" ? item.ask || item.path : <Message text={askOf(item) || item.path} />,
  detail: [item.run_id, item.path].filter(Boolean).join(" · "),
  aside: <Time at={item.since} />,
});

function lateUrl(item: Schemas["LateItem"]) {
  if (item.kind === "backlog") return queuedRunsUrl(item.name);
  return item.run_id ? runUrl(item.run_id) : scheduleUrl(item.name, item.schedule);
}

const lateEntry = (item: Schemas["LateItem"]): Entry => ({
  to: lateUrl(item),
  status: "late",
  title: item.run_id ?? item.schedule ?? item.name,
  detail: displayReason(item.detail),
  aside: <Time at={item.since} />,
});

const scheduleEntry = (schedule: Schemas["ScheduleView"]): Entry => ({
  to: scheduleUrl(schedule.flow, schedule.name),
  status: "scheduled",
  title: schedule.name,
  detail: describeSchedule(schedule),
  badge: lacksScheduler(schedule) && <Badge tone="warning">No scheduler</Badge>,
  aside: <Time isDue at={schedule.next_at} />,
});

function Summary({ overview }: { overview: Schemas["Overview"] }) {
  const queues = useQueues()?.filter((queue) => queue.queued);
  const namedQueues = useNamedQueues().filter((queue) => queue.length || queue.paused);
  // A backlog appears once: by queue for an app, and otherwise by flow.
  const flowQueues = queues?.filter(({ app }) => !namedQueues.some((queue) => queue.app === app)) ?? [];
  if (!overview.recent.length && !overview.upcoming.length && overview.is_clear)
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
      {overview.is_clear && !overview.upcoming.some(lacksScheduler) && (
        <Notice tone="success">All clear: nothing needs attention.</Notice>
      )}
      <Stats
        items={[
          { label: "Failing flows", value: overview.failing_count, tone: "danger" },
          { label: "Parked", value: overview.parked_count, tone: "danger" },
          { label: "Broken triggers", value: overview.broken_triggers_count, tone: "danger" },
          { label: "Waiting for input", value: overview.needs_input_count, tone: "warning" },
          { label: "Running", value: overview.running_count, tone: "active" },
          { label: "Queued", value: queues && total(queues, (queue) => queue.queued), tone: "queued" },
          { label: "Late", value: overview.late_count, tone: "warning" },
        ]}
      />
      <NamedQueues queues={namedQueues} showApp />
      <QueueTable queues={flowQueues} />
      <div className="columns">
        <Failing overview={overview} />
        <Panel
          title="Parked"
          entries={overview.parked.map(runEntry)}
          total={overview.parked_count}
          all="/runs?status=unfinished&where=parked"
        />
        <Panel
          title="Needs a resume"
          entries={overview.interrupted.map(runEntry)}
          total={overview.interrupted_count}
          all={`/runs?${new URLSearchParams({ status: "unfinished", where: "paused == 'interrupted'" })}`}
        />
        <Panel
          title="Broken triggers"
          entries={overview.broken_triggers.map(triggerEntry)}
          total={overview.broken_triggers_count}
        />
        <Panel title="Invalid schedules" entries={overview.invalid_schedules.map(inboxEntry)} all="/inbox" />
        <Panel
          title="No worker"
          entries={overview.no_worker.map(appEntry)}
          total={overview.no_worker_count}
          all="/apps"
        />
        <Panel
          title="Waiting for input"
          entries={overview.needs_input.map(inboxEntry)}
          total={overview.needs_input_count}
          all="/inbox"
          empty="Nothing needs an approval or a decision."
        />
        <Panel
          title="Running"
          entries={overview.running.map(runEntry)}
          total={overview.running_count}
          all="/runs?status=unfinished&where=active"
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
  const query = useQuery({
    ...LIVE,
    queryKey: ["overview"],
    queryFn: () => unwrap(api.GET("/api/v1/overview", { params: { query: { statuses: false } } })),
  });
  return (
    <Page title="Overview">
      <Async query={query}>{(overview) => <Summary overview={overview} />}</Async>
    </Page>
  );
}
