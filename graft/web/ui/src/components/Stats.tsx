import type { ReactNode } from "react";
import type { Tone } from "./Status";

interface Stat {
  label: string;
  value: ReactNode;
  tone?: Tone;
}

/** A row of headline figures. */
export function Stats({ items }: { items: Stat[] }) {
  return (
    <dl className="stats card">
      {items.map(({ label, value, tone }) => (
        <div key={label}>
          <dt className="row muted">
            {tone && <span className="dot" data-tone={value ? tone : "neutral"} />}
            {label}
          </dt>
          <dd className="truncate">{value ?? "–"}</dd>
        </div>
      ))}
    </dl>
  );
}
