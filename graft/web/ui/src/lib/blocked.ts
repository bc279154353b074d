import { useEffect, useRef, useState } from "react";
import type { Schemas } from "../api/client";

type Result = Schemas["BulkResult"];

const MIN_DELAY_MS = 1000;
const MAX_DELAY_MS = 30_000;

function sleep(ms: number, signal: AbortSignal) {
  return new Promise<unknown>((resolve) => {
    setTimeout(resolve, signal.aborted ? 0 : ms);
    signal.addEventListener("abort", resolve);
  });
}

/** The engine rejects a retry beyond a limit on concurrent runs, so those are repeated while a dialog is open. */
export function useRepeatBlocked() {
  const [waiting, setWaiting] = useState<Result["failed"]>([]);
  const closed = useRef<AbortSignal>(null);
  useEffect(() => {
    const controller = new AbortController();
    closed.current = controller.signal;
    return () => controller.abort();
  }, []);

  async function repeat<T extends { run_id: string }>(
    items: T[],
    send: (batch: T[], round: number) => Promise<Result>,
  ) {
    const total: Result = { succeeded: [], failed: [] };
    let [batch, delay] = [items, MIN_DELAY_MS];
    try {
      for (let round = 0; ; round++) {
        const { succeeded, failed } = await send(batch, round);
        const blocked = failed.filter((failure) => failure.is_blocked);
        total.succeeded.push(...succeeded);
        total.failed.push(...failed.filter((failure) => !failure.is_blocked));
        setWaiting(blocked);
        delay = succeeded.length ? MIN_DELAY_MS : Math.min(MAX_DELAY_MS, delay * 1.5);
        if (blocked.length) await sleep(delay, closed.current!);
        if (!blocked.length || closed.current!.aborted) return { ...total, failed: [...total.failed, ...blocked] };
        batch = batch.filter((item) => blocked.some(({ run_id }) => run_id === item.run_id));
      }
    } finally {
      setWaiting([]);
    }
  }
  return { waiting, repeat };
}
