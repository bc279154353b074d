import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { Link } from "react-router";
import { api, unwrap } from "../../api/client";
import { ActionDialog, Loading, Notice } from "../../components";
import { changesUrl } from "../../flows/Versions";
import { forRun } from "../resources";
import { type DialogProps, readReason, ReasonField, useRunRequest } from "./forms";
import { canUpgrade, ONCE, RetryEffects, upgradesByDefault, VersionChoice } from "./RetryPreview";

function usePreview(runId: string, path?: string, version?: number) {
  return useQuery({
    ...ONCE,
    queryKey: ["retry-preview", runId, path, version],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/retry-preview", forRun(runId, { path, version }))),
  });
}

/** Retry a run or a step that gave up, or rerun from a step, after showing what will run and on which version. */
export function RetryDialog({ runId, path, rerun, onClose }: DialogProps & { rerun?: boolean }) {
  const request = useRunRequest(runId);
  const [choice, setChoice] = useState<boolean>();
  const own = usePreview(runId, path).data;
  const offer = own && canUpgrade(own) ? own : undefined;
  const upgrade = !!offer && (choice ?? upgradesByDefault(offer));
  // The request names the number, so a deploy in the meantime cannot change what the user confirms.
  const version = upgrade ? offer.current_version! : undefined;
  const { data: preview, error, isPending } = usePreview(runId, path, version);
  const verb = rerun ? "Rerun" : "Retry";
  return (
    <ActionDialog
      title={rerun ? `Rerun from ${path}?` : `Retry ${path ?? runId}?`}
      confirm={version ? `${verb} on v${version}` : verb}
      success={`${verb} started`}
      disabled={!preview}
      onClose={onClose}
      action={(form) =>
        unwrap(
          api.POST("/api/v1/runs/{run_id}/retry", { ...request, body: { path, version, reason: readReason(form) } }),
        )
      }
    >
      {offer && (
        <VersionChoice
          upgrade={upgrade}
          onChange={setChoice}
          current={`v${offer.current_version}, the current version`}
          own={offer.run_version ? `v${offer.run_version}, this run’s version` : "This run’s own code"}
        >
          {offer.run_version && (
            <Link className="link small" to={changesUrl(offer.flow, offer.current_version!, offer.run_version)}>
              See what changed
            </Link>
          )}
        </VersionChoice>
      )}
      {isPending && <Loading rows={2} />}
      {error && <Notice tone="danger">{error.message}</Notice>}
      {preview && <RetryEffects preview={preview} />}
      <ReasonField />
    </ActionDialog>
  );
}
