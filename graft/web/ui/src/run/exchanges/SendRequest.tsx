/**
 * The dialog that sends a request and shows its reply.
 *
 * The dialog chooses the request's id, and keeps it until the run has accepted the request. The run handles an id once,
 * so submitting again after a lost response cannot send a second request.
 */

import { useMutation, useQuery } from "@tanstack/react-query";
import { Send } from "lucide-react";
import { type MouseEvent, useState } from "react";
import { api, type Schemas, unwrap } from "../../api/client";
import { FormError, isOutage } from "../../api/errors";
import { Async, Button, Code, Dialog, Field, FieldErrors, Json, Message, Notice } from "../../components";
import { asText } from "../../lib/json";
import { forRun, type Run } from "../resources";
import { takesRequests } from "./names";
import { OutcomeBadge, useReply } from "./replies";
import { FormatSwitch, hasTypedForm, readRequestData, RequestFields } from "./RequestFields";

/** How long to wait for the reply before showing the request as pending. */
const WAIT_SECONDS = 5;

const newRequestId = () =>
  [...crypto.getRandomValues(new Uint8Array(8))].map((byte) => byte.toString(16).padStart(2, "0")).join("");

interface RequestBody {
  id: string;
  name: string;
  data: unknown;
}

/** Send a request, and return once the run has replied, or has accepted it and is slow to reply. */
async function sendRequest(runId: string, body: RequestBody) {
  try {
    await unwrap(
      api.POST("/api/v1/runs/{run_id}/request", {
        ...forRun(runId),
        body: { ...body, wait: WAIT_SECONDS, check_keys: true },
      }),
    );
  } catch (error) {
    // The response may have been lost, and a pending or rejected request is reported as an error too.
    const reply = await unwrap(api.GET("/api/v1/runs/{run_id}/reply", forRun(runId, { id: body.id }))).catch(
      () => null,
    );
    if (!reply) throw error;
  }
}

function Outcome({ runId, id }: { runId: string; id: string }) {
  return (
    <div role="status" aria-label="Outcome" className="stack">
      <Async query={useReply(runId, id)}>
        {({ status, value }) => (
          <>
            <div>
              <OutcomeBadge status={status} />
            </div>
            {status === "pending" && (
              <p className="muted">
                The run has the request, and has not replied yet. The reply will appear here and on the Requests tab.
              </p>
            )}
            {status === "replied" && (typeof value === "string" ? <Code>{value}</Code> : <Json value={value} />)}
            {status === "invalid" && (
              <p>
                <Message text={asText(value)} />
              </p>
            )}
            {(status === "rejected" || status === "unanswered") && <p className="payload">{asText(value)}</p>}
          </>
        )}
      </Async>
    </div>
  );
}

/** Ignore the second click of a double click, which may hit a button that the first one has revealed. */
function ignoreRepeatedClick(event: MouseEvent) {
  if (event.detail < 2) return;
  event.preventDefault();
  event.stopPropagation();
}

interface FormProps {
  run: Run;
  forms: readonly Schemas["RequestForm"][];
  onClose: () => void;
}

function RequestForm({ run, forms, onClose }: FormProps) {
  const [id, setId] = useState(newRequestId);
  const [form, setForm] = useState(forms[0]!);
  const [prefersJson, setPrefersJson] = useState(false);
  const asJson = prefersJson || !hasTypedForm(form);
  // A request that may have arrived can only be repeated. Otherwise its reply could pass for that of edited data.
  const [unconfirmed, setUnconfirmed] = useState<RequestBody>();
  const { mutate, reset, error, isPending, isSuccess } = useMutation({
    async mutationFn(entered: FormData) {
      const body = unconfirmed ?? { id, name: form.name, data: readRequestData(form, asJson, entered) };
      try {
        await sendRequest(run.run_id, body);
      } catch (failure) {
        if (isOutage(failure)) setUnconfirmed(body);
        throw failure;
      }
    },
  });
  const fieldErrors = error instanceof FormError ? error.fields : new Map<string, string>();
  function startAnother() {
    setId(newRequestId());
    setUnconfirmed(undefined);
    reset();
  }
  return (
    <form
      className="stack"
      onSubmit={(event) => {
        event.preventDefault();
        if (!isPending && !isSuccess) mutate(new FormData(event.currentTarget));
      }}
    >
      <fieldset className="request-fields stack" disabled={isPending || isSuccess || !!unconfirmed}>
        <Field label="Request" hint="If the run is busy, the request is buffered until it waits for this name again.">
          <select
            autoFocus
            value={form.name}
            onChange={({ target }) => setForm(forms.find(({ name }) => name === target.value)!)}
          >
            {forms.map(({ name, is_awaited }) => (
              <option key={name} value={name}>
                {is_awaited ? name : `${name} (not awaited now)`}
              </option>
            ))}
          </select>
        </Field>
        <FieldErrors value={fieldErrors}>
          <RequestFields key={form.name} form={form} asJson={asJson} />
        </FieldErrors>
        {!isSuccess && <FormatSwitch form={form} asJson={asJson} onChange={setPrefersJson} />}
      </fieldset>
      {error && !fieldErrors.size && (
        <Notice tone="danger">
          <Message text={error.message} />
          {isOutage(error) && " The request may have arrived. Send it again from this dialog: it is handled only once."}
        </Notice>
      )}
      {isSuccess && <Outcome runId={run.run_id} id={id} />}
      <div className="dialog-footer row" onClickCapture={ignoreRepeatedClick}>
        {isSuccess ? (
          <>
            {!run.ended_at && <Button onClick={startAnother}>New request</Button>}
            <Button autoFocus variant="primary" onClick={onClose}>
              Done
            </Button>
          </>
        ) : (
          <>
            <Button key="back" onClick={onClose}>
              Back
            </Button>
            <Button key="send" type="submit" variant="primary" busy={isPending}>
              {unconfirmed ? "Send again" : "Send request"}
            </Button>
          </>
        )}
      </div>
    </form>
  );
}

function RequestDialog({ run, onClose }: Omit<FormProps, "forms">) {
  const query = useQuery({
    queryKey: ["run-request-forms", run.run_id],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/request-forms", forRun(run.run_id))),
    // A refetch could remove the form, and with it the request's id and its reply.
    staleTime: "static",
    gcTime: 0,
  });
  return (
    <Dialog title={`Send a request to ${run.run_id}`} onClose={onClose}>
      <Async query={query}>
        {({ items }) =>
          items.length ? (
            <RequestForm run={run} forms={items} onClose={onClose} />
          ) : (
            <Notice>The run is not waiting for a request.</Notice>
          )
        }
      </Async>
    </Dialog>
  );
}

/** The button and its dialog, which stays open when the request finishes the run. */
export function SendRequest({ run }: { run: Run }) {
  const [isOpen, setIsOpen] = useState(false);
  return (
    <>
      {!run.ended_at && takesRequests(run) && (
        <Button icon={Send} onClick={() => setIsOpen(true)}>
          Send request
        </Button>
      )}
      {isOpen && <RequestDialog run={run} onClose={() => setIsOpen(false)} />}
    </>
  );
}
