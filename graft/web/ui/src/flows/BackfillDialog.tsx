import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, type Schemas, unwrap } from "../api/client";
import { ActionDialog, Badge, Field, Loading, Notice, shownStatus, StatusBadge, Table, toast } from "../components";
import { plural } from "../lib/format";

function Preview({ items }: Schemas["BackfillPreview"]) {
  if (!items.length) return <Notice>There are no past scheduled times in this range.</Notice>;
  return (
    <div className="card backfill-preview">
      <Table
        label="Scheduled times"
        rows={items}
        rowKey={({ at }) => at}
        columns={[
          { title: "Run", cell: ({ run_id }) => <code>{run_id}</code> },
          {
            title: "Status",
            className: "end",
            cell: ({ status, is_parked, is_queued }) =>
              status ? (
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
  schedule: { name, tz },
  onClose,
}: {
  schedule: Schemas["ScheduleView"];
  onClose: () => void;
}) {
  const [range, setRange] = useState({ start: "", end: "" });
  const preview = useQuery({
    queryKey: ["backfill", name, range],
    gcTime: 0,
    enabled: !!range.start && !!range.end,
    queryFn: ({ signal }) =>
      unwrap(api.GET("/api/v1/schedules/{name}/backfill", { params: { path: { name }, query: range }, signal })),
  });
  const count = preview.data?.items.filter(({ status }) => !status).length;
  const submit = (form: FormData) =>
    unwrap(
      api.POST("/api/v1/schedules/{name}/backfill", {
        params: { path: { name } },
        body: { ...range, parallel: Number(form.get("parallel")) },
      }),
    );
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
      onDone={({ started }) => toast(`Queued ${plural(started.length, "run")}`)}
      onClose={onClose}
    >
      <p className="muted">
        Runs each scheduled time in the range that has no run yet. Dates are inclusive, in {tz || "UTC"}. To repeat one
        that failed, retry its run.
      </p>
      <div className="backfill-range">
        <Field label="From">{dateInput("start")}</Field>
        <Field label="To">{dateInput("end")}</Field>
        <Field label="Parallel runs">
          <input name="parallel" type="number" required min={1} defaultValue={1} />
        </Field>
      </div>
      {preview.isLoading && <Loading rows={2} />}
      {preview.error && <Notice tone="danger">{preview.error.message}</Notice>}
      {preview.data && <Preview {...preview.data} />}
    </ActionDialog>
  );
}
