import { api, unwrap } from "../../api/client";
import { ActionDialog } from "../../components";
import { type DialogProps, readReason, ReasonField, useRunRequest } from "./forms";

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
