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

function usePreviews(ids: string[], version?: number, on_stale?: OnStale) {
  return useQuery({
    ...ONCE,
    enabled: ids.length > 0,
    queryKey: ["bulk-retry-preview", ids, version, on_stale],
    async queryFn(): Promise<Item[]> {
      const query = { run_id: ids, version, on_stale };
      const { items, failed } = await unwrap(api.GET("/api/v1/bulk/retry-preview", { params: { query } }));
      return [...items, ...failed];
    },
  });
}

/** Preview the runs on their own versions, except for those in `upgradedIds`. */
function usePlan(ids: string[], upgradedIds: string[], onStale?: OnStale) {
  const own = usePreviews(ids, undefined, onStale);
  const upgraded = usePreviews(upgradedIds, 0, onStale);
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

export function BulkRetryDialog({ ids, ...handlers }: Props) {
  const key = useIdempotencyKey()["Idempotency-Key"];
  const [choice, setChoice] = useState<boolean>();
  const [staleChoice, setStaleChoice] = useState<OnStale>();
  const { waiting, repeat } = useRepeatBlocked();
  const own = usePreviews(ids);
  const outdated = own.data?.filter(({ preview }) => preview && canUpgrade(preview)) ?? [];
  const upgrade = outdated.length > 0 && (choice ?? outdated.every(({ preview }) => upgradesByDefault(preview!)));
  const upgradedIds = upgrade ? outdated.map((item) => item.run_id) : [];
  const stale = usePlan(ids, upgradedIds).items?.flatMap(({ preview }) => (preview?.stale.length ? preview : [])) ?? [];
  const on_stale = stale.length ? staleChoice : undefined;
  const { items, error } = usePlan(ids, upgradedIds, on_stale);

  /** Name the version that was previewed. A run without a preview must not fall back to its old code. */
  const versionFor = ({ preview }: Item) =>
    !upgrade ? null : !preview ? 0 : preview.version === preview.run_version ? null : preview.version;

  async function retry(batch: Item[], reason: string, round: number) {
    const result: Result = { succeeded: [], failed: [] };
    for (const [version, group] of groupBy(batch, versionFor)) {
      const generations = Object.fromEntries(group.map((item) => [item.run_id, item.preview?.current_generation ?? 0]));
      const body = { run_ids: group.map((item) => item.run_id), version, on_stale, generations, reason };
      const headers = { "Idempotency-Key": `${key}-${round}-${version}` };
      const { succeeded, failed } = await unwrap(api.POST("/api/v1/bulk/retry", { headers, body }));
      result.succeeded.push(...succeeded);
      result.failed.push(...failed);
    }
    return result;
  }

  const submit = (form: FormData) => repeat(items!, (batch, round) => retry(batch, readReason(form), round));
  const label = `Retry ${plural(ids.length, "run")}`;
  const flows = new Set(outdated.map(({ preview }) => preview!.flow));
  const current = flows.size === 1 ? `v${outdated[0]!.preview!.current_version}` : undefined;
  const effectOf = ({ preview, error }: Item) =>
    JSON.stringify(error ?? { ...preview, generation: 0, current_generation: 0 });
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
