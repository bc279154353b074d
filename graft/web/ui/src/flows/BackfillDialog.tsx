import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, describeProblem, type Schemas, unwrap } from "../api/client";
import { ActionDialog, Badge, Field, Loading, Notice, shownStatus, StatusBadge, Table, toast } from "../components";
import { useRepeatBlocked } from "../lib/blocked";
import { formatTimeIn, plural } from "../lib/format";
import { useFlow } from "./queries";

function Preview({ items, tz }: Schemas["BackfillPreview"] & { tz: string }) {
  if (!items.length) return <Notice>There are no past scheduled times in this range.</Notice>;
  return (
    <div className="card backfill-preview">
      <Table
        label="Scheduled times"
        rows={items}
        rowKey={({ at }) => at}
        columns={[
          { title: "Scheduled time", className: "numeric", cell: ({ at }) => formatTimeIn(tz, at) },
          { title: "Run", className: "wide-only", cell: ({ run_id }) => <code>{run_id}</code> },
          {
            title: "Status",
            className: "end",
            cell: ({ status, is_parked, is_queued, is_rerun, refusal }) =>
              is_rerun ? (
                <Badge tone={refusal ? "danger" : "active"}>{refusal ? "Refused" : "Will rerun"}</Badge>
              ) : status ? (
                <StatusBadge status={shownStatus({ status, is_parked, is_queued })} />
              ) : (
                <Badge tone="active">Will run</Badge>
              ),
          },
        ]}
      />
    </div>
  );
}

export function BackfillDialog({
  schedule: { name, flow, tz },
  onClose,
}: {
  schedule: Schemas["ScheduleView"];
  onClose: () => void;
}) {
  const [range, setRange] = useState({ start: "", end: "" });
  const [rerun, setRerun] = useState<"failed" | "all">();
  const [force, setForce] = useState(false);
  const [noTriggers, setNoTriggers] = useState(false);
  const { waiting, repeat } = useRepeatBlocked();
  const limit = useFlow(flow).data?.max_runs_per_key;
  const query = { ...range, rerun, force };
  const isReversed = !!range.end && range.start > range.end;
  const preview = useQuery({
    queryKey: ["backfill", name, query],
    staleTime: Infinity,
    gcTime: 0,
    enabled: !!range.start && !!range.end && !isReversed,
    queryFn: ({ signal }) =>
      unwrap(api.GET("/api/v1/schedules/{name}/backfill", { params: { path: { name }, query }, signal })),
  });
  const items = preview.data?.items ?? [];
  const reruns = items.filter(({ is_rerun, refusal }) => is_rerun && !refusal);
  const refusals = items.flatMap(({ refusal }) => refusal ?? []);
  const count = items.filter(({ status }) => !status).length + reruns.length;
  const triggered = Object.entries(preview.data?.triggered ?? {}).map(
    ([follower, runs]) => `${plural(runs, "run")} of ${follower}`,
  );
  async function submit(form: FormData) {
    let started = 0;
    const { succeeded, failed } = await repeat(reruns, async (batch) => {
      const generations = Object.fromEntries(batch.map(({ run_id, generation }) => [run_id, generation ?? 0]));
      const digests = Object.fromEntries(batch.map(({ run_id, digest }) => [run_id, digest ?? ""]));
      const body = { ...query, generations, digests, parallel: Number(form.get("parallel")), no_triggers: noTriggers };
      const result = await unwrap(api.POST("/api/v1/schedules/{name}/backfill", { params: { path: { name } }, body }));
      started += result.started.length;
      return { succeeded: result.rerun ?? [], failed: result.failed ?? [] };
    });
    const total = started + succeeded.length;
    if (!failed[0]) return total;
    await preview.refetch();
    const counts = `Queued ${plural(total, "run")}, and did not rerun ${failed.length}`;
    throw new Error(`${counts}: ${describeProblem(failed[0].error)}`);
  }
  const dateInput = (bound: keyof typeof range) => (
    <input
      type="date"
      name={bound}
      required
      value={range[bound]}
      onChange={(event) => setRange({ ...range, [bound]: event.target.value })}
    />
  );
  return (
    <ActionDialog
      title={`Backfill ${name}`}
      confirm={count ? `Queue ${plural(count, "run")}` : "Queue runs"}
      disabled={!count}
      action={submit}
      onDone={(total) => toast(`Queued ${plural(total, "run")}`)}
      onClose={onClose}
    >
      <p className="muted">
        Runs each scheduled time in the range that has no run yet. Dates are inclusive, in {tz || "UTC"}.
      </p>
      <div className="backfill-range">
        <Field label="From">{dateInput("start")}</Field>
        <Field label="To">{dateInput("end")}</Field>
        <Field label="Parallel runs">
          <input name="parallel" type="number" required min={1} defaultValue={1} />
        </Field>
      </div>
      {!!limit && (
        <Notice>
          The flow allows {plural(limit, "run")} at a time for each concurrency key, so runs of this backfill that share
          a key take turns. If another run has the key when a turn comes, one of the two may be rejected or cancelled.
        </Notice>
      )}
      <Field label="Existing runs">
        <select value={rerun ?? ""} onChange={(event) => setRerun((event.target.value || undefined) as typeof rerun)}>
          <option value="">Leave them</option>
          <option value="failed">Retry the failed ones on the current version</option>
          <option value="all">Repeat every step on the current version</option>
        </select>
      </Field>
      {rerun === "all" && (
        <Notice>
          New results replace those of the existing runs. Steps ignore the cache and get new idempotency keys, so their
          effects repeat.
        </Notice>
      )}
      {refusals[0] && (
        <Notice tone="danger">
          <strong>{plural(refusals.length, "run")} will be skipped.</strong> {describeProblem(refusals[0])}
        </Notice>
      )}
      {rerun && (force || refusals[0]) && (
        <label className="row">
          <input type="checkbox" checked={force} onChange={(event) => setForce(event.target.checked)} />
          Force: repeat steps that may run only once, and retry past cleanup
        </label>
      )}
      {triggered.length > 0 && (
        <label className="row">
          <input type="checkbox" checked={noTriggers} onChange={(event) => setNoTriggers(event.target.checked)} />
          Fire no triggers. Otherwise, this may trigger {triggered.join(", ")}
        </label>
      )}
      {waiting.length > 0 && (
        <Notice tone="active">
          <strong>Waiting to rerun {plural(waiting.length, "more run")}.</strong> Keep this dialog open, and each starts
          in turn.
        </Notice>
      )}
      {preview.isLoading && <Loading rows={2} />}
      {isReversed && <Notice tone="danger">From is later than To.</Notice>}
      {preview.error && <Notice tone="danger">{preview.error.message}</Notice>}
      {preview.data && <Preview {...preview.data} tz={tz || "UTC"} />}
    </ActionDialog>
  );
}
