import { useQuery } from "@tanstack/react-query";
import { Ban, RotateCw, X } from "lucide-react";
import { type ComponentProps, useState } from "react";
import { api, describeProblem, type Schemas, unwrap, useIdempotencyKey } from "../api/client";
import { ActionDialog, Async, Button, Code, Dialog, DialogButton, Notice, toast } from "../components";
import { humanize, plural } from "../lib/format";
import { isFinal, isRetryable } from "../lib/statuses";
import { BulkRetryDialog } from "../run/actions/BulkRetryDialog";
import { readReason, ReasonField } from "../run/actions/forms";
import { ONCE } from "../run/actions/RetryPreview";
import { fetchUnfinishedIds, type RunFilter, startOfRange } from "./queries";

const BATCH_SIZE = 100;
const MAX_LISTED_IDS = 100;

function BulkCancelDialog({ ids, ...handlers }: ComponentProps<typeof BulkRetryDialog>) {
  const key = useIdempotencyKey()["Idempotency-Key"];
  const label = `Cancel ${plural(ids.length, "run")}`;
  async function submit(form: FormData) {
    const total: Schemas["BulkResult"] = { succeeded: [], failed: [] };
    for (let start = 0; start < ids.length; start += BATCH_SIZE) {
      const headers = { "Idempotency-Key": `${key}-${start}` };
      const body = { run_ids: ids.slice(start, start + BATCH_SIZE), reason: readReason(form) };
      const { succeeded, failed } = await unwrap(api.POST("/api/v1/bulk/cancel", { headers, body }));
      total.succeeded.push(...succeeded);
      total.failed.push(...failed);
    }
    return total;
  }
  return (
    <ActionDialog danger title={`${label}?`} confirm={label} disabled={!ids.length} action={submit} {...handlers}>
      <p>Running steps stop, and cleanup steps run.</p>
      {ids.length > 0 && ids.length <= MAX_LISTED_IDS && <Code>{ids.join("\n")}</Code>}
      <ReasonField />
    </ActionDialog>
  );
}

interface MatchingProps {
  filter: RunFilter;
  range: string;
}

/** The runs are listed once, so that the user confirms exactly those that are counted. */
function CancelMatchingDialog({ filter, range, onClose }: MatchingProps & { onClose: () => void }) {
  const query = useQuery({
    ...ONCE,
    queryKey: ["unfinished-ids", filter, range],
    queryFn: ({ signal }) => fetchUnfinishedIds({ ...filter, since: startOfRange(filter, range) }, signal),
  });
  function report({ succeeded, failed }: Schemas["BulkResult"]) {
    toast(`Cancelling ${plural(succeeded.length, "run")}`);
    if (failed[0])
      toast(`The request failed for ${plural(failed.length, "run")}: ${describeProblem(failed[0].error)}`, "danger");
  }
  if (query.data) return <BulkCancelDialog ids={query.data} onDone={report} onClose={onClose} />;
  return (
    <Dialog title="Cancel all matching runs" onClose={onClose}>
      <Async query={query}>{() => null}</Async>
    </Dialog>
  );
}

export function CancelMatchingButton(props: MatchingProps) {
  return (
    <DialogButton icon={Ban} dialog={(onClose) => <CancelMatchingDialog {...props} onClose={onClose} />}>
      Cancel all matching
    </DialogButton>
  );
}

const OPERATIONS = [
  {
    verb: "retry",
    icon: RotateCw,
    progress: "Retrying",
    appliesTo: isRetryable,
    Confirm: BulkRetryDialog,
  },
  {
    verb: "cancel",
    icon: Ban,
    progress: "Cancelling",
    appliesTo: (status: string) => !isFinal(status),
    Confirm: BulkCancelDialog,
  },
] as const;

/** An operation with its runs, fixed when the dialog opens so that the user confirms exactly these. */
type Request = (typeof OPERATIONS)[number] & { ids: string[] };

export function BulkActions({ runs, onClear }: { runs: Schemas["RunRow"][]; onClear: () => void }) {
  const [request, setRequest] = useState<Request>();
  const [failures, setFailures] = useState<Schemas["BulkFailure"][]>([]);
  function report({ succeeded, failed }: Schemas["BulkResult"]) {
    if (succeeded.length) toast(`${request?.progress} ${plural(succeeded.length, "run")}`);
    setFailures(failed);
    onClear();
  }
  return (
    <>
      {runs.length > 0 && (
        <div className="bulk-bar card row" role="group" aria-label="Selected runs">
          <strong>{runs.length} selected</strong>
          {OPERATIONS.map((operation) => {
            const ids = runs.filter((run) => operation.appliesTo(run.status)).map((run) => run.run_id);
            return (
              <Button
                key={operation.verb}
                icon={operation.icon}
                disabled={!ids.length}
                onClick={() => setRequest({ ...operation, ids })}
              >
                {humanize(operation.verb)} {ids.length || ""}
              </Button>
            );
          })}
          <Button variant="ghost" icon={X} aria-label="Clear selection" onClick={onClear} />
        </div>
      )}
      {request && <request.Confirm ids={request.ids} onDone={report} onClose={() => setRequest(undefined)} />}
      {failures.length > 0 && (
        <Dialog title={`The request failed for ${plural(failures.length, "run")}`} onClose={() => setFailures([])}>
          {failures.map(({ run_id, error }) => (
            <Notice key={run_id} tone="danger">
              <strong>{run_id}</strong>: {describeProblem(error)}
            </Notice>
          ))}
        </Dialog>
      )}
    </>
  );
}
