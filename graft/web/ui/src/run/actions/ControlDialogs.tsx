import { useState } from "react";
import { api, unwrap } from "../../api/client";
import { ApiError } from "../../api/errors";
import { ActionDialog } from "../../components";
import { type DialogProps, readReason, ReasonField, useRunRequest } from "./forms";
import { type OnStale, StaleChoice } from "./RetryPreview";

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
  const [stale, setStale] = useState<string[]>([]);
  const [on_stale, setOnStale] = useState<OnStale>();
  async function resume() {
    try {
      await unwrap(api.POST("/api/v1/runs/{run_id}/resume", { ...request, body: { on_stale } }));
    } catch (error) {
      if (on_stale || !(error instanceof ApiError) || error.code !== "stale_steps") throw error;
      setStale(error.message.split("\n", 1));
      throw new Error("The run was not resumed. Choose what to do about its stale steps.", { cause: error });
    }
  }
  const unpause = (form: FormData) =>
    unwrap(api.POST("/api/v1/runs/{run_id}/unpause", { ...request, body: { reason: readReason(form) } }));
  return (
    <ActionDialog
      title={`Resume ${runId}?`}
      confirm="Resume run"
      success="Run resumed"
      disabled={stale.length > 0 && !on_stale}
      onClose={onClose}
      action={isInterrupted ? resume : unpause}
    >
      <p className="muted">The run continues where it stopped. Finished steps run again only if they are stale.</p>
      <StaleChoice stale={stale} canRerun value={on_stale} onChange={setOnStale} />
      {!isInterrupted && <ReasonField />}
    </ActionDialog>
  );
}
