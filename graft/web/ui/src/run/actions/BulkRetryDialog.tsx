import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, describeProblem, type Schemas, unwrap, useIdempotencyKey } from "../../api/client";
import { ActionDialog, Badge, Loading, Notice } from "../../components";
import { useRepeatBlocked } from "../../lib/blocked";
import { plural } from "../../lib/format";
import { readReason, ReasonField } from "./forms";
import {
  canUpgrade,
  ONCE,
  type OnStale,
  type Preview,
  Refusal,
  RetryEffects,
  StaleChoice,
  upgradesByDefault,
  VersionChoice,
} from "./RetryPreview";

type Item = { run_id: string; preview?: Preview; error?: Schemas["Problem"] };
type Result = Schemas["BulkResult"];

const reveal = (element: HTMLElement | null) => element?.scrollIntoView({ block: "nearest" });

/** Each `round` reads the plans anew. */
function usePreviews(ids: string[], round: number, version?: number, on_stale?: OnStale) {
  return useQuery({
    ...ONCE,
    enabled: ids.length > 0,
    queryKey: ["bulk-retry-preview", ids, round, version, on_stale],
    async queryFn(): Promise<Item[]> {
      const query = { run_id: ids, version, on_stale };
      const { items, failed } = await unwrap(api.GET("/api/v1/bulk/retry-preview", { params: { query } }));
      return [...items, ...failed];
    },
  });
}

/** Preview the runs on their own versions, except for those in `upgradedIds`. */
function usePlan(ids: string[], round: number, upgradedIds: string[], onStale?: OnStale) {
  const own = usePreviews(ids, round, undefined, onStale);
  const upgraded = usePreviews(upgradedIds, round, 0, onStale);
  const replacement = (item: Item) => upgraded.data?.find(({ run_id }) => run_id === item.run_id);
  const items = upgradedIds.length && !upgraded.data ? undefined : own.data?.map((item) => replacement(item) ?? item);
  return { items, error: own.error ?? upgraded.error };
}

function groupBy<T, Key>(items: readonly T[], keyOf: (item: T) => Key) {
  const groups = new Map<Key, T[]>();
  for (const item of items) groups.set(keyOf(item), [...(groups.get(keyOf(item)) ?? []), item]);
  return [...groups];
}

/** The runs on which a retry has the same effect. */
function Group({ items }: { items: Item[] }) {
  const { preview, error } = items[0]!;
  const { version, run_version: before } = preview ?? {};
  return (
    <section className="retry-group stack">
      <div className="field">
        <div className="row wrap">
          <h3>{preview ? `${plural(items.length, "run")} of ${preview.flow}` : "Cannot be retried"}</h3>
          {version && <Badge>{before && before !== version ? `v${before} → v${version}` : `v${version}`}</Badge>}
        </div>
        <p className="retry-runs mono muted scroll" tabIndex={0}>
          {items.map((item) => item.run_id).join(", ")}
        </p>
      </div>
      {preview && <RetryEffects preview={preview} />}
      {preview?.refusal && <Refusal text={preview.refusal} />}
      {!!preview?.stale.length && (
        <Notice tone="danger">These runs are skipped, unless you choose what to do with their stale steps.</Notice>
      )}
      {error && <Notice tone="danger">{describeProblem(error)}</Notice>}
    </section>
  );
}

interface Props {
  ids: string[];
  onDone: (result: Result) => void;
  onClose: () => void;
}

export function BulkRetryDialog({ ids: selectedIds, ...handlers }: Props) {
  // The runs whose plans have changed stay in the dialog, for another round. `earlier` is the outcome for the others.
  const [{ ids, round, earlier }, setRemaining] = useState({
    ids: selectedIds,
    round: 0,
    earlier: { succeeded: [], failed: [] } as Result,
  });
  const key = useIdempotencyKey()["Idempotency-Key"];
  const [choice, setChoice] = useState<boolean>();
  const [staleChoice, setStaleChoice] = useState<OnStale>();
  const { waiting, repeat } = useRepeatBlocked();
  const own = usePreviews(ids, round);
  const outdated = own.data?.filter(({ preview }) => preview && canUpgrade(preview)) ?? [];
  const upgrade = outdated.length > 0 && (choice ?? outdated.every(({ preview }) => upgradesByDefault(preview!)));
  const upgradedIds = upgrade ? outdated.map((item) => item.run_id) : [];
  const stale =
    usePlan(ids, round, upgradedIds).items?.flatMap(({ preview }) => (preview?.stale.length ? preview : [])) ?? [];
  const on_stale = stale.length ? staleChoice : undefined;
  const { items, error } = usePlan(ids, round, upgradedIds, on_stale);

  /** Name the version that was previewed. */
  const versionFor = ({ run_id, preview }: Item) => (upgradedIds.includes(run_id) ? (preview?.version ?? 0) : null);

  async function retry(batch: Item[], reason: string, attempt: number) {
    const result: Result = { succeeded: [], failed: [] };
    for (const [version, group] of groupBy(batch, versionFor)) {
      const generations = Object.fromEntries(group.map((item) => [item.run_id, item.preview?.current_generation ?? 0]));
      // A run that had no plan must not get one unseen.
      const digests = Object.fromEntries(group.map((item) => [item.run_id, item.preview?.digest ?? "none"]));
      const body = { run_ids: group.map((item) => item.run_id), version, on_stale, generations, digests, reason };
      const headers = { "Idempotency-Key": `${key}-${round}-${attempt}-${version}` };
      const { succeeded, failed } = await unwrap(api.POST("/api/v1/bulk/retry", { headers, body }));
      result.succeeded.push(...succeeded);
      result.failed.push(...failed);
    }
    return result;
  }

  async function submit(form: FormData) {
    const { succeeded, failed } = await repeat(items!, (batch, attempt) => retry(batch, readReason(form), attempt));
    const changed = failed.filter(({ error }) => error.code === "plan_changed").map(({ run_id }) => run_id);
    const result = {
      succeeded: [...earlier.succeeded, ...succeeded],
      failed: [...earlier.failed, ...failed.filter(({ run_id }) => !changed.includes(run_id))],
    };
    if (!changed.length) return result;
    setRemaining({ ids: changed, round: round + 1, earlier: result });
    setStaleChoice(undefined);
    throw new Error(
      `Retried ${result.succeeded.length} of ${plural(selectedIds.length, "run")}. The plan for the runs above has changed since the preview, so they were not retried.`,
    );
  }

  const label = `Retry ${plural(ids.length, "run")}`;
  const flows = new Set(outdated.map(({ preview }) => preview!.flow));
  const current = flows.size === 1 ? `v${outdated[0]!.preview!.current_version}` : undefined;
  const effectOf = ({ preview, error }: Item) =>
    JSON.stringify(error ?? { ...preview, generation: 0, current_generation: 0, digest: "" });
  return (
    <ActionDialog title={`${label}?`} confirm={label} disabled={!items} action={submit} {...handlers}>
      {waiting.length > 0 && (
        <div ref={reveal}>
          <Notice tone="active">
            <strong>Waiting to retry {plural(waiting.length, "more run")}.</strong> Their schedule or flow limits how
            many run at once. Keep this dialog open, and each starts in turn.
          </Notice>
        </div>
      )}
      {outdated.length > 0 && !waiting.length && (
        <VersionChoice
          upgrade={upgrade}
          onChange={setChoice}
          current={current ? `${current}, the current version` : "The current versions"}
          own="Each run’s own version"
        />
      )}
      {!waiting.length && (
        <StaleChoice
          stale={[...new Set(stale.flatMap((preview) => preview.stale))]}
          canRerun={stale.every((preview) => preview.can_rerun_stale)}
          value={on_stale}
          onChange={setStaleChoice}
        />
      )}
      {error ? <Notice tone="danger">{error.message}</Notice> : !items && <Loading rows={3} />}
      {groupBy(items ?? [], effectOf).map(([effect, group]) => (
        <Group key={effect} items={group} />
      ))}
      <ReasonField />
    </ActionDialog>
  );
}
