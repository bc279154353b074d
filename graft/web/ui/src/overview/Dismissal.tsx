import { useState } from "react";
import { api, describeProblem, type Schemas, unwrap } from "../api/client";
import { ActionDialog, DialogButton, Notice, toast } from "../components";
import { plural } from "../lib/format";
import { readReason, ReasonField } from "../run/actions/forms";

const BATCH_SIZE = 200; // The most runs that a bulk request may name.

interface RunProps {
  runId: string;
  digest: string;
}

function DismissRunDialog({ runId, digest: latest, onClose }: RunProps & { onClose: () => void }) {
  // The dialog keeps the digest that it opened with, so that a newer failure or notice is not dismissed unseen.
  const [digest] = useState(latest);
  const dismiss = (form: FormData) =>
    unwrap(
      api.POST("/api/v1/runs/{run_id}/dismiss", {
        params: { path: { run_id: runId } },
        body: { reason: readReason(form), problems_digest: digest },
      }),
    );
  return (
    <ActionDialog
      title={`Dismiss ${runId}?`}
      confirm="Dismiss"
      success={`Dismissed ${runId}`}
      action={dismiss}
      onClose={onClose}
    >
      <p>
        The run leaves the Overview for all users, and all its notices leave the inbox. It keeps its status, and returns
        if a retry fails.
      </p>
      <ReasonField />
    </ActionDialog>
  );
}

export function DismissRunButton(run: RunProps) {
  return (
    <DialogButton
      small
      aria-label={`Dismiss ${run.runId}`}
      dialog={(onClose) => <DismissRunDialog {...run} onClose={onClose} />}
    >
      Dismiss
    </DialogButton>
  );
}

/** Dismiss the failing runs of a flow that had failed by `until`, and return their number. */
async function dismissFlow(name: string, until: number, reason: string) {
  const where = `failing and ended_at <= '${new Date(until).toISOString()}'`;
  let count = 0;
  let cursor: string | undefined;
  do {
    const query = { name, where, hooks: true, limit: BATCH_SIZE, cursor };
    const page: Schemas["RunList"] = await unwrap(api.GET("/api/v1/runs", { params: { query } }));
    if (page.items.length) {
      const digests = Object.fromEntries(page.items.map((run) => [run.run_id, run.problems_digest]));
      const body = { run_ids: page.items.map((run) => run.run_id), problems_digests: digests, reason };
      const { succeeded, failed } = await unwrap(api.POST("/api/v1/bulk/dismiss", { body }));
      count += succeeded.length;
      if (failed[0]) throw new Error(`Stopped after ${plural(count, "run")}: ${describeProblem(failed[0].error)}`);
    }
    cursor = page.next_cursor ?? undefined;
  } while (cursor);
  return count;
}

function DismissFlowDialog({ flow: latest, onClose }: { flow: Schemas["FailingFlow"]; onClose: () => void }) {
  // The dialog keeps the flow as it was, so that a run which fails meanwhile is not dismissed unseen.
  const [flow] = useState(latest);
  const runs = `${flow.has_more ? "more than " : ""}${plural(flow.failures, "failed run")}`;
  return (
    <ActionDialog
      title={`Dismiss ${runs} of ${flow.name}?`}
      confirm="Dismiss all"
      action={(form) => dismissFlow(flow.name, flow.last_ended_at, readReason(form))}
      onDone={(count) => toast(`Dismissed ${plural(count, "run")}`)}
      onClose={onClose}
    >
      <p>The runs leave the Overview for all users. Each keeps its status, and returns if a retry fails.</p>
      <ReasonField />
    </ActionDialog>
  );
}

export function DismissFlowButton({ flow }: { flow: Schemas["FailingFlow"] }) {
  return (
    <DialogButton
      small
      aria-label={`Dismiss all of ${flow.name}`}
      dialog={(onClose) => <DismissFlowDialog flow={flow} onClose={onClose} />}
    >
      Dismiss all
    </DialogButton>
  );
}

/** The note on the page of a dismissed run. */
export function DismissalNotice({ dismissed }: { dismissed: string }) {
  return dismissed && <Notice>Dismissed from the Overview {dismissed}</Notice>;
}
