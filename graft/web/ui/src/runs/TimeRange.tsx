import { useSearchParams } from "react-router";
import { useQueryParam } from "../lib/search";
import { RANGES } from "./queries";

const CUSTOM = "custom";

/** Format a timestamp for a `datetime-local` input. */
function toLocal(timestamp: number): string {
  const local = new Date(timestamp - new Date(timestamp).getTimezoneOffset() * 60_000);
  return Number.isNaN(local.getTime()) ? "" : local.toISOString().slice(0, 16);
}

/** One end of the range. The URL holds a timestamp, so that a link means the same in every time zone. */
function Bound({ param, label }: { param: string; label: string }) {
  const [value, setValue] = useQueryParam(param, { replace: true });
  return (
    <label className="row muted">
      {label}
      <input
        type="datetime-local"
        max="9999-12-31T00:00"
        // Not controlled, because a year passes through invalid values while it is typed.
        defaultValue={value && toLocal(Number(value))}
        onChange={(event) => {
          const timestamp = new Date(event.target.value).getTime();
          setValue(timestamp >= 0 ? String(timestamp) : "");
        }}
      />
    </label>
  );
}

/** The filter on start times: a recent period, or two dates. */
export function TimeRange() {
  const [params, setParams] = useSearchParams();
  const range = params.has("since") || params.has("until") ? CUSTOM : (params.get("range") ?? "");
  function choose(choice: string) {
    const next = new URLSearchParams(params);
    for (const name of ["range", "since", "until", "cursor"]) next.delete(name);
    if (choice) next.set("range", choice);
    setParams(next);
  }
  return (
    <>
      <select aria-label="Time range" value={range} onChange={(event) => choose(event.target.value)}>
        <option value="">Any time</option>
        {[...RANGES].map(([name, { label }]) => (
          <option key={name} value={name}>
            {label}
          </option>
        ))}
        <option value={CUSTOM}>Between dates</option>
      </select>
      {range === CUSTOM && (
        <div className="runs-dates row wrap">
          <Bound param="since" label="From" />
          <Bound param="until" label="To" />
        </div>
      )}
    </>
  );
}
