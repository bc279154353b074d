import { useNavigate } from "react-router";
import { api, unwrap, useIdempotencyKey } from "../api/client";
import { ActionDialog, Async, Dialog, Field, readValues, ValueFields } from "../components";
import { runUrl } from "../lib/urls";
import { useFlow } from "./queries";

export function StartDialog({ name, onClose }: { name: string; onClose: () => void }) {
  const flow = useFlow(name);
  const navigate = useNavigate();
  const headers = useIdempotencyKey();
  const title = `Start ${name}`;
  if (!flow.data)
    return (
      <Dialog title={title} onClose={onClose}>
        <Async query={flow}>{() => null}</Async>
      </Dialog>
    );
  const specs = flow.data.params;
  function start(form: FormData) {
    const body = { params: readValues(specs, form), run_id: String(form.get("id")).trim() || null };
    return unwrap(api.POST("/api/v1/flows/{name}/runs", { params: { path: { name } }, headers, body }));
  }
  return (
    <ActionDialog
      title={title}
      confirm="Start run"
      action={start}
      onDone={(run) => navigate(runUrl(run.run_id))}
      onClose={onClose}
    >
      <ValueFields specs={specs} />
      <Field label="Run id" note="optional">
        <input name="id" placeholder="Generated" autoComplete="off" />
      </Field>
    </ActionDialog>
  );
}
