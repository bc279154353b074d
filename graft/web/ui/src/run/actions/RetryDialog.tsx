import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { Link } from "react-router";
import { api, unwrap } from "../../api/client";
import { hasStatus } from "../../api/errors";
import { ActionDialog, Loading, Notice } from "../../components";
import { changesUrl } from "../../flows/Versions";
import { forRun } from "../resources";
import { type DialogProps, readReason, ReasonField, useRunRequest } from "./forms";
import {
  canUpgrade,
  ONCE,
  type OnStale,
  Refusal,
  RetryEffects,
  StaleChoice,
  upgradesByDefault,
  VersionChoice,
} from "./RetryPreview";

/** Each `round` reads the plan anew. */
function usePreview(runId: string, round: number, query: { path?: string; version?: number; on_stale?: OnStale }) {
  return useQuery({
    ...ONCE,
    queryKey: ["retry-preview", runId, round, query],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/retry-preview", forRun(runId, query))),
  });
}

/** Retry a run or a step that gave up, or rerun from a step, after showing what will run and on which version. */
export function RetryDialog({ runId, path, rerun, since, onClose }: DialogProps & { rerun?: boolean; since?: number }) {
  const request = useRunRequest(runId);
  const [round, setRound] = useState(0);
  const [choice, setChoice] = useState<boolean>();
  const [staleChoice, setStaleChoice] = useState<OnStale>();
  const [force, setForce] = useState(false);
  const own = usePreview(runId, round, { path }).data;
  const offer = own && canUpgrade(own) ? own : undefined;
  const upgrade = !!offer && (choice ?? upgradesByDefault(offer));
  // The request names the number, so a deploy in the meantime cannot change what the user confirms.
  const version = upgrade ? offer.current_version! : undefined;
  const unsettled = usePreview(runId, round, { path, version }).data;
  const on_stale = unsettled?.stale.length ? staleChoice : undefined;
  const { data: preview, error, isPending } = usePreview(runId, round, { path, version, on_stale });

  async function retry(form: FormData) {
    const { current_generation: generation, digest } = preview!;
    const body = { path, version, on_stale, force, generation, digest, since, reason: readReason(form) };
    try {
      await unwrap(api.POST("/api/v1/runs/{run_id}/retry", { ...request, body }));
    } catch (failure) {
      if (hasStatus(failure, 409)) {
        setRound(round + 1);
        setStaleChoice(undefined);
        setForce(false);
      }
      throw failure;
    }
  }

  const verb = rerun ? "Rerun" : "Retry";
  return (
    <ActionDialog
      title={rerun ? `Rerun from ${path}?` : `Retry ${path ?? runId}?`}
      confirm={version ? `${verb} on v${version}` : verb}
      success={`${verb} started`}
      disabled={!preview || preview.stale.length > 0 || (!!preview.refusal && !force)}
      onClose={onClose}
      action={retry}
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
      {unsettled && (
        <StaleChoice
          stale={unsettled.stale}
          canRerun={unsettled.can_rerun_stale}
          value={on_stale}
          onChange={setStaleChoice}
        />
      )}
      {isPending && <Loading rows={2} />}
      {error && <Notice tone="danger">{error.message}</Notice>}
      {preview && <RetryEffects preview={preview} />}
      {preview?.refusal && (
        <>
          <Refusal text={preview.refusal} />
          <label className="row">
            <input type="checkbox" checked={force} onChange={(event) => setForce(event.target.checked)} />
            Retry anyway
          </label>
        </>
      )}
      <ReasonField />
    </ActionDialog>
  );
}
