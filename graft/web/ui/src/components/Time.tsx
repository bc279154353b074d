import { formatDuration, formatRelative, formatTime } from "../lib/format";
import { createStore } from "../lib/store";

const clock = createStore(Date.now());
setInterval(() => clock.set(Date.now()), 1000);

/** Return the current timestamp, and render again every second. */
export const useNow = clock.useValue;

/** A relative time, with the absolute time as its tooltip. `isDue` marks the time of something yet to happen. */
export function Time({ at, isDue }: { at?: number | null; isDue?: boolean }) {
  const now = useNow();
  if (!at) return <span className="muted">–</span>;
  return (
    <time className="numeric" dateTime={new Date(at).toISOString()} title={formatTime(at)}>
      {formatRelative(at, now, isDue)}
    </time>
  );
}

/** The time between two timestamps. It counts up while there is no `end`. */
export function Duration({ start, end }: { start?: number | null; end?: number | null }) {
  const now = useNow();
  return <span className="numeric">{start ? formatDuration((end || now) - start) : "–"}</span>;
}
