import { useQuery } from "@tanstack/react-query";
import { api, unwrap } from "../../api/client";
import { ActionDialog, Loading, Message, Notice, type Tone } from "../../components";
import { formatCount } from "../../lib/format";
import {} from "../parts";
import { forRun } from "../resources";
import "./actions.css";
import { type DialogProps, readReason, ReasonField, useRunRequest } from "./forms";

function Paths({ title, tone, paths, count }: { title: string; tone: Tone; paths: readonly string[]; count: number }) {
  if (!count) return null;
  return (
    <div className="field">
      <h3>
        {title} <span className="muted">{formatCount(count)}</span>
      </h3>
      <ul className="retry-paths row wrap scroll" aria-label={title} data-tone={tone} tabIndex={0}>
        {paths.map((path) => (
          <li key={path} className="mono">
            {path}
          </li>
        ))}
        {count > paths.length && <li className="small">and {formatCount(count - paths.length)} more</li>}
      </ul>
    </div>
  );
}

/** Retry a run or a step that gave up, or rerun from a step, after showing what will run. */
export function RetryDialog({ runId, path, rerun, onClose }: DialogProps & { rerun?: boolean }) {
  const request = useRunRequest(runId);
  const {
    data: preview,
    error,
    isPending,
  } = useQuery({
    queryKey: ["retry-preview", runId, path],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/retry-preview", forRun(runId, { path }))),
    staleTime: "static", // once the retry has started, there is nothing to preview
    gcTime: 0,
  });
  const verb = rerun ? "Rerun" : "Retry";
  return (
    <ActionDialog
      title={rerun ? `Rerun from ${path}?` : `Retry ${path ?? runId}?`}
      confirm={verb}
      success={`${verb} started`}
      disabled={!preview}
      onClose={onClose}
      action={(form) =>
        unwrap(api.POST("/api/v1/runs/{run_id}/retry", { ...request, body: { path, reason: readReason(form) } }))
      }
    >
      {isPending && <Loading rows={2} />}
      {error && <Notice tone="danger">{error.message}</Notice>}
      {preview && (
        <>
          <Paths title="Will run" tone="active" paths={preview.rerun} count={preview.rerun_count} />
          <Paths title="Results kept" tone="neutral" paths={preview.kept} count={preview.kept_count} />
          {preview.warnings.map((warning) => (
            <Notice key={warning} tone="warning">
              <Message text={warning} />
            </Notice>
          ))}
        </>
      )}
      <ReasonField />
    </ActionDialog>
  );
}
