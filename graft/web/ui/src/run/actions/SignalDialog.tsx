import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, unwrap } from "../../api/client";
import { ActionDialog, Async, Field } from "../../components";
import { FormatSwitch, hasTypedForm, readRequestData, RequestFields } from "../exchanges/RequestFields";
import { forRun } from "../resources";
import { type DialogProps, useRunRequest } from "./forms";

const UNTYPED = { is_awaited: false, type: "any", fields: [], value: null };

/** Send a signal, with a form for the type that the run's wait declares. */
export function SignalDialog({ runId, signals, onClose }: DialogProps & { signals: readonly string[] }) {
  const request = useRunRequest(runId);
  const query = useQuery({
    queryKey: ["run-signal-forms", runId],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/signal-forms", forRun(runId))),
    // A refetch could replace the form while the user fills it in.
    staleTime: "static",
    gcTime: 0,
  });
  const [choice, setChoice] = useState<string>();
  const [prefersJson, setPrefersJson] = useState(false);
  const forms = query.data?.items ?? [];
  const names = [...new Set([...forms.map((form) => form.name), ...signals])];
  const name = choice ?? names[0] ?? "";
  const form = forms.find((candidate) => candidate.name === name) ?? { ...UNTYPED, name };
  const asJson = prefersJson || !hasTypedForm(form);
  async function send(entered: FormData) {
    const body = { name, data: readRequestData(form, asJson, entered), check_keys: true };
    await unwrap(api.POST("/api/v1/runs/{run_id}/signal", { ...request, body }));
  }
  return (
    <ActionDialog
      title={`Send a signal to ${runId}`}
      confirm="Send signal"
      success="Signal sent"
      disabled={!query.data}
      onClose={onClose}
      action={send}
    >
      <Async query={query}>
        {() => (
          <>
            <Field label="Signal" hint="The step that has waited longest receives it. An early signal is buffered.">
              <select autoFocus value={name} onChange={({ target }) => setChoice(target.value)}>
                {names.map((signal) => (
                  <option key={signal} value={signal}>
                    {signal}
                  </option>
                ))}
              </select>
            </Field>
            <RequestFields key={name} form={form} asJson={asJson} />
            <FormatSwitch form={form} asJson={asJson} onChange={setPrefersJson} />
          </>
        )}
      </Async>
    </ActionDialog>
  );
}
