import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { Link } from "react-router";
import { api, type Schemas, unwrap } from "../../api/client";
import { hasStatus } from "../../api/errors";
import { useSession } from "../../api/session";
import { ActionDialog, Loading, Message, Notice } from "../../components";
import { changesUrl } from "../../flows/Versions";
import { forRun, type Run } from "../resources";
import "./actions.css";
import { readReason, ReasonField, useRunRequest } from "./forms";
import { ChangedVariables, ONCE, type OnStale, StaleChoice } from "./RetryPreview";

type Check = Schemas["UpgradeCheck"];

/** Return whether to offer an upgrade. Outside an app, only an operator may change the code of an async run. */
export function useCanUpgrade(run: Run) {
  const session = useSession().data;
  return run.operations.includes("upgrade") && !!(run.app ? session?.can_write : session?.is_operator);
}

const targetOf = (check: Check) => (check.release ? `release ${check.release}` : `v${check.version}`);

function Verdict({ check }: { check: Check }) {
  const target = targetOf(check);
  if (check.verdict === "replays")
    return (
      <Notice tone="success">
        <strong>The run replays on {target}.</strong> Its finished calls keep their results, and it continues with the
        new code.
      </Notice>
    );
  const isRefused = check.verdict === "refused";
  return (
    <Notice tone={isRefused ? "danger" : "warning"}>
      <div className="upgrade-verdict stack">
        <strong>
          {isRefused
            ? `The run cannot move to ${target}. It stays as it is.`
            : `The run was not checked, and parks if ${target} cannot replay it.`}
        </strong>
        {[check.message, check.hint].filter(Boolean).map((text, index) => (
          <div key={index}>
            <Message text={text} />
          </div>
        ))}
      </div>
    </Notice>
  );
}

/** Each `round` checks anew. */
function useCheck(runId: string, round: number, on_stale?: OnStale) {
  return useQuery({
    ...ONCE,
    refetchInterval: false,
    queryKey: ["upgrade-check", runId, round, on_stale],
    queryFn: () => unwrap(api.POST("/api/v1/runs/{run_id}/upgrade-check", { ...forRun(runId), body: { on_stale } })),
  });
}

/** Replay a run with the current version of its flow, show the result, and upgrade to the version that was checked. */
export function UpgradeDialog({ run, onClose }: { run: Run; onClose: () => void }) {
  const request = useRunRequest(run.run_id);
  const [round, setRound] = useState(0);
  const [on_stale, setOnStale] = useState<OnStale>();
  const unsettled = useCheck(run.run_id, round).data;
  const { data: check, error, isPending } = useCheck(run.run_id, round, on_stale);
  const own = run.app ? `release ${run.release}` : run.version ? `v${run.version}` : "the code that it started with";
  return (
    <ActionDialog
      title={`Upgrade ${run.run_id}?`}
      confirm={check ? `Upgrade to ${targetOf(check)}` : "Upgrade"}
      success="Run upgraded"
      disabled={!check || check.verdict === "refused"}
      onClose={onClose}
      action={async (form) => {
        const { version, generation, digest } = check!;
        const body = { version, generation, digest, on_stale, reason: readReason(form) };
        try {
          await unwrap(api.POST("/api/v1/runs/{run_id}/upgrade", { ...request, body }));
        } catch (failure) {
          if (hasStatus(failure, 409)) {
            setRound(round + 1);
            setOnStale(undefined);
          }
          throw failure;
        }
      }}
    >
      <p>
        This run uses {own}. {isPending && "Replaying its history with the current code…"}
        {check && !run.app && run.version && (
          <Link className="link" to={changesUrl(run.name, check.version, run.version)}>
            See what changed in v{check.version}
          </Link>
        )}
      </p>
      {isPending && <Loading rows={2} />}
      {error && <Notice tone="danger">{error.message}</Notice>}
      {unsettled && (
        <StaleChoice
          stale={unsettled.stale}
          canRerun={unsettled.can_rerun_stale}
          value={on_stale}
          onChange={setOnStale}
        />
      )}
      {check && !check.stale.length && <Verdict check={check} />}
      <ChangedVariables names={check?.changed_variables} />
      {!!check?.changes?.length && <pre className="upgrade-changes mono small">{check.changes.join("\n")}</pre>}
      {check && check.verdict !== "refused" && <ReasonField />}
    </ActionDialog>
  );
}
