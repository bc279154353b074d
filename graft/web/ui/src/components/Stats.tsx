import type { ReactNode } from "react";
import { formatCount } from "../lib/format";
import type { Tone } from "./Status";

interface Stat {
  label: string;
  value: ReactNode;
  tone?: Tone;
  /** What the figure covers, such as a period. */
  note?: string;
}

/** A row of headline figures. */
export function Stats({ items }: { items: Stat[] }) {
  return (
    <dl className="stats card">
      {items.map(({ label, value, tone, note }) => (
        <div key={label}>
          <dt className="row muted">
            {tone && <span className="dot" data-tone={value ? tone : "neutral"} />}
            {label}
          </dt>
          <dd className="truncate">{typeof value === "number" ? formatCount(value) : (value ?? "–")}</dd>
          {note && <dd className="muted small">{note}</dd>}
        </div>
      ))}
    </dl>
  );
}
