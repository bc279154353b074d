import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, unwrap } from "../../api/client";
import { hasStatus } from "../../api/errors";
import { ActionDialog, Notice } from "../../components";
import { forRun } from "../resources";
import { type DialogProps, readReason, ReasonField, useRunRequest } from "./forms";
import { ONCE, type OnStale, Paths, StaleChoice } from "./RetryPreview";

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

/** Each `round` reads the plan anew. */
function useResumePreview(runId: string, enabled: boolean, round: number, on_stale?: OnStale) {
  return useQuery({
    ...ONCE,
    enabled,
    queryKey: ["resume-preview", runId, round, on_stale],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/resume-preview", forRun(runId, { on_stale }))),
  });
}

export function ResumeDialog({ runId, isInterrupted, onClose }: DialogProps & { isInterrupted: boolean }) {
  const request = useRunRequest(runId);
  const [round, setRound] = useState(0);
  const [on_stale, setOnStale] = useState<OnStale>();
  const unsettled = useResumePreview(runId, isInterrupted, round).data;
  const { data: preview, error } = useResumePreview(runId, isInterrupted, round, on_stale);
  async function resume() {
    const body = { on_stale, digest: preview!.digest };
    try {
      await unwrap(api.POST("/api/v1/runs/{run_id}/resume", { ...request, body }));
    } catch (failure) {
      if (hasStatus(failure, 409)) {
        setRound(round + 1);
        setOnStale(undefined);
      }
      throw failure;
    }
  }
  const unpause = (form: FormData) =>
    unwrap(api.POST("/api/v1/runs/{run_id}/unpause", { ...request, body: { reason: readReason(form) } }));
  return (
    <ActionDialog
      title={`Resume ${runId}?`}
      confirm="Resume run"
      success="Run resumed"
      disabled={isInterrupted && (!preview || preview.stale.length > 0)}
      onClose={onClose}
      action={isInterrupted ? resume : unpause}
    >
      <p className="muted">The run continues where it stopped. Finished steps run again only if they are stale.</p>
      {unsettled && (
        <StaleChoice
          stale={unsettled.stale}
          canRerun={unsettled.can_rerun_stale}
          value={on_stale}
          onChange={setOnStale}
        />
      )}
      {preview && <Paths title="Will run again" tone="active" paths={preview.rerun} count={preview.rerun.length} />}
      {error && <Notice tone="danger">{error.message}</Notice>}
      {!isInterrupted && <ReasonField />}
    </ActionDialog>
  );
}
