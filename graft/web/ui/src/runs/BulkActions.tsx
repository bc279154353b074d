import { Ban, RotateCw, X } from "lucide-react";
import { type ComponentProps, useState } from "react";
import { api, describeProblem, type Schemas, unwrap, useIdempotencyKey } from "../api/client";
import { ActionDialog, Button, Code, Dialog, Notice, toast } from "../components";
import { humanize, plural } from "../lib/format";
import { isFinal, isRetryable } from "../lib/statuses";
import { BulkRetryDialog } from "../run/actions/BulkRetryDialog";
import { readReason, ReasonField } from "../run/actions/forms";

function BulkCancelDialog({ ids, ...handlers }: ComponentProps<typeof BulkRetryDialog>) {
  const headers = useIdempotencyKey();
  const label = `Cancel ${plural(ids.length, "run")}`;
  const submit = (form: FormData) =>
    unwrap(api.POST("/api/v1/bulk/cancel", { headers, body: { run_ids: ids, reason: readReason(form) } }));
  return (
    <ActionDialog danger title={`${label}?`} confirm={label} action={submit} {...handlers}>
      <p>Running steps stop, and cleanup steps run.</p>
      <Code>{ids.join("\n")}</Code>
      <ReasonField />
    </ActionDialog>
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
