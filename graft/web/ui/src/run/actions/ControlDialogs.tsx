import { api, unwrap } from "../../api/client";
import { ActionDialog, Field } from "../../components";
import { type DialogProps, JsonField, readJson, readReason, ReasonField, useRunRequest } from "./forms";

export function CancelDialog({ runId, path, onClose }: DialogProps) {
  const request = useRunRequest(runId);
  return (
    <ActionDialog
      danger
      title={`Cancel ${path ?? runId}?`}
      confirm={path ? "Cancel step" : "Cancel run"}
      success="Cancellation requested"
      onClose={onClose}
      action={(form) =>
        unwrap(api.POST("/api/v1/runs/{run_id}/cancel", { ...request, body: { path, reason: readReason(form) } }))
      }
    >
      <p className="muted">
        {path
          ? "This step and any steps inside it are stopped."
          : "Running steps are stopped. Cleanup steps still run."}
      </p>
      <ReasonField />
    </ActionDialog>
  );
}

export function PauseDialog({ runId, onClose }: DialogProps) {
  const request = useRunRequest(runId);
  return (
    <ActionDialog
      title={`Pause ${runId}?`}
      confirm="Pause run"
      success="Run paused"
      onClose={onClose}
      action={(form) =>
        unwrap(api.POST("/api/v1/runs/{run_id}/pause", { ...request, body: { reason: readReason(form) } }))
      }
    >
      <p className="muted">Running steps finish, but no new steps start until the run is resumed.</p>
      <ReasonField />
    </ActionDialog>
  );
}

export function ResumeDialog({ runId, isInterrupted, onClose }: DialogProps & { isInterrupted: boolean }) {
  const request = useRunRequest(runId);
  const resume = () => unwrap(api.POST("/api/v1/runs/{run_id}/resume", request));
  const unpause = (form: FormData) =>
    unwrap(api.POST("/api/v1/runs/{run_id}/unpause", { ...request, body: { reason: readReason(form) } }));
  return (
    <ActionDialog
      title={`Resume ${runId}?`}
      confirm="Resume run"
      success="Run resumed"
      onClose={onClose}
      action={isInterrupted ? resume : unpause}
    >
      <p className="muted">The run continues where it stopped. Finished steps do not run again.</p>
      {!isInterrupted && <ReasonField />}
    </ActionDialog>
  );
}

export function SignalDialog({ runId, signals, onClose }: DialogProps & { signals: readonly string[] }) {
  const request = useRunRequest(runId);
  async function send(form: FormData) {
    const body = { name: String(form.get("name")), data: readJson(form, "Payload") };
    await unwrap(api.POST("/api/v1/runs/{run_id}/signal", { ...request, body }));
  }
  return (
    <ActionDialog
      title={`Send a signal to ${runId}`}
      confirm="Send signal"
      success="Signal sent"
      onClose={onClose}
      action={send}
    >
      <Field label="Signal" hint="The step that has waited longest receives it. An early signal is buffered.">
        <select name="name">
          {signals.map((name) => (
            <option key={name} value={name}>
              {name}
            </option>
          ))}
        </select>
      </Field>
      <JsonField label="Payload" hint="It becomes the result of the step." />
    </ActionDialog>
  );
}
