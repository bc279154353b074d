import { Ban, RotateCw, X } from "lucide-react";
import { useState } from "react";
import { api, type Schemas, unwrap, useIdempotencyKey } from "../api/client";
import { ActionDialog, Button, Code, Dialog, Field, Notice, toast } from "../components";
import { humanize, plural } from "../lib/format";
import { isFinal, isRetryable } from "../lib/statuses";

const OPERATIONS = [
  {
    verb: "retry",
    icon: RotateCw,
    progress: "Retrying",
    appliesTo: isRetryable,
    effect: "Unsuccessful steps run again, and so do steps that were undone.",
  },
  {
    verb: "cancel",
    icon: Ban,
    progress: "Cancelling",
    appliesTo: (status: string) => !isFinal(status),
    effect: "Running steps stop, and cleanup steps run.",
  },
] as const;

/** An operation with its runs, fixed when the dialog opens so that the user confirms exactly these. */
type Request = (typeof OPERATIONS)[number] & { ids: string[] };

function BulkDialog({
  request: { verb, effect, ids },
  ...handlers
}: {
  request: Request;
  onDone: (result: Schemas["BulkResult"]) => void;
  onClose: () => void;
}) {
  const headers = useIdempotencyKey();
  const label = `${humanize(verb)} ${plural(ids.length, "run")}`;
  const submit = (form: FormData) =>
    unwrap(api.POST(`/api/v1/bulk/${verb}`, { headers, body: { run_ids: ids, reason: String(form.get("reason")) } }));
  return (
    <ActionDialog title={`${label}?`} confirm={label} danger={verb === "cancel"} action={submit} {...handlers}>
      <p>{effect}</p>
      <Code>{ids.join("\n")}</Code>
      <Field label="Reason" note="optional">
        <input name="reason" />
      </Field>
    </ActionDialog>
  );
}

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
      {request && <BulkDialog request={request} onDone={report} onClose={() => setRequest(undefined)} />}
      {failures.length > 0 && (
        <Dialog title={`The request failed for ${plural(failures.length, "run")}`} onClose={() => setFailures([])}>
          {failures.map(({ run_id, error }) => (
            <Notice key={run_id} tone="danger">
              <strong>{run_id}</strong>: {error.detail}
            </Notice>
          ))}
        </Dialog>
      )}
    </>
  );
}
