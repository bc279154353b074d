import { Pause, Play } from "lucide-react";
import { useState } from "react";
import { Link } from "react-router";
import { api, unwrap } from "../api/client";
import { useCanWrite } from "../api/session";
import { ActionDialog, Badge, Button, Card, Duration, Field, Table, Time } from "../components";
import { formatCount, plural } from "../lib/format";
import { appUrl } from "../lib/urls";
import { readReason } from "../run/actions/forms";
import "./apps.css";
import type { NamedQueue } from "./queries";

function PauseDialog({ queue, onClose }: { queue: NamedQueue; onClose: () => void }) {
  const verb = queue.paused ? "resume" : "pause";
  const label = queue.paused ? "Resume" : "Pause";
  const submit = (form: FormData) =>
    unwrap(
      api.POST(`/api/v1/apps/{app}/queues/{queue}/${verb}`, {
        params: { path: { app: queue.app, queue: queue.name } },
        body: { reason: readReason(form) },
      }),
    );
  return (
    <ActionDialog
      title={`${label} the queue ${queue.name} of ${queue.app}?`}
      confirm={`${label} queue`}
      success={`${label}d the queue ${queue.name}`}
      action={submit}
      onClose={onClose}
    >
      <p>
        {queue.paused
          ? `Workers take its tasks again. It holds ${plural(queue.length, "task")}.`
          : "Running tasks finish. New ones are accepted, and wait until you resume the queue, even after a new release. Timeouts keep counting."}
      </p>
      <Field label="Reason" note="optional">
        <input name="reason" autoComplete="off" />
      </Field>
    </ActionDialog>
  );
}

function QueueStatus({ queue }: { queue: NamedQueue }) {
  if (queue.paused)
    return (
      <div className="row">
        <Badge tone="warning">Paused</Badge>
        <span className="muted small truncate wide-only" title={queue.pause_note}>
          <Time at={queue.paused_at} /> {queue.pause_note}
        </span>
      </div>
    );
  if (queue.workers && !queue.lacks_worker) return <Badge tone="success">Active</Badge>;
  return <Badge tone={queue.length ? "danger" : "neutral"}>No worker</Badge>;
}

const runsUrl = ({ app, name }: NamedQueue) =>
  `/runs?${new URLSearchParams({ queue: name, where: `app == '${app}'` })}`;

function PauseButton({ queue, onClick }: { queue: NamedQueue; onClick: () => void }) {
  const label = queue.paused ? "Resume" : "Pause";
  return (
    <Button
      small
      icon={queue.paused ? Play : Pause}
      aria-label={`${label} ${queue.name} of ${queue.app}`}
      onClick={onClick}
    >
      {label}
    </Button>
  );
}

interface Props {
  queues: NamedQueue[];
  showApp?: boolean;
}

function NamedQueueTable({ queues, showApp = false, onToggle }: Props & { onToggle: (queue: NamedQueue) => void }) {
  const canWrite = useCanWrite();
  return (
    <Card flush title="Queues">
      <Table
        label="Queues"
        rows={queues}
        rowKey={(queue) => `${queue.app}/${queue.name}`}
        columns={[
          {
            title: "Queue",
            cell: (queue) => (
              <Link className="name truncate" to={runsUrl(queue)}>
                {queue.name}
              </Link>
            ),
          },
          showApp && {
            title: "App",
            className: "muted truncate wide-only",
            cell: ({ app }) => <Link to={appUrl(app)}>{app}</Link>,
          },
          { title: "Status", className: "apps-queue-status", cell: (queue) => <QueueStatus queue={queue} /> },
          { title: "Length", className: "end numeric", cell: (queue) => formatCount(queue.length) },
          { title: "Oldest", className: "end wide-only", cell: (queue) => <Duration start={queue.oldest_queued_at} /> },
          { title: "Running", className: "end numeric wide-only", cell: (queue) => formatCount(queue.running) },
          { title: "Workers", className: "end numeric wide-only", cell: (queue) => formatCount(queue.workers) },
          canWrite && {
            title: "Actions",
            header: <span className="sr-only">Actions</span>,
            className: "end",
            cell: (queue) => <PauseButton queue={queue} onClick={() => onToggle(queue)} />,
          },
        ]}
      />
    </Card>
  );
}

/** A table with a row for each named queue. */
export function NamedQueues(props: Props) {
  // The dialog keeps the queue as it was, since its row may disappear, or another user may pause or resume it first.
  const [toggled, setToggled] = useState<NamedQueue>();
  return (
    <>
      {props.queues.length > 0 && <NamedQueueTable {...props} onToggle={setToggled} />}
      {toggled && <PauseDialog queue={toggled} onClose={() => setToggled(undefined)} />}
    </>
  );
}
