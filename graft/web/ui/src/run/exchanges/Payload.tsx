import { useState } from "react";
import { Code, Json } from "../../components";
import { asText } from "../../lib/json";

const MAX_INLINE_LENGTH = 120;

/** A JSON value as text. A long one is cut off, and expands on demand. */
export function Payload({ value }: { value: unknown }) {
  const [isOpen, setIsOpen] = useState(false);
  const text = value === "" ? '""' : asText(value ?? null);
  const className = typeof value === "string" ? "payload" : "payload mono";
  if (text.length <= MAX_INLINE_LENGTH) return <span className={className}>{text}</span>;
  return (
    <details onToggle={(event) => setIsOpen(event.currentTarget.open)}>
      <summary className={className}>{text.slice(0, MAX_INLINE_LENGTH)}…</summary>
      {isOpen && (typeof value === "string" ? <Code>{value}</Code> : <Json value={value} />)}
    </details>
  );
}
