import type { Schemas } from "../../api/client";
import { ClockTime } from "../parts";

// oxlint-disable-next-line no-control-regex
const TERMINAL_ESCAPES = /\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)/g;

function highlight(text: string, term: string) {
  if (!term) return text;
  const pattern = new RegExp(`(${term.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")})`, "i");
  return text.split(pattern).map((part, index) => (index % 2 ? <mark key={index}>{part}</mark> : part));
}

/** A line of the log of the step at `path`. It names its step if that is a nested one. */
export function Line({ line, path, term }: { line: Schemas["LogLine"]; path: string; term: string }) {
  const origin = [line.path, `attempt ${line.attempt}`, line.stream, line.member].filter(Boolean).join(" · ");
  return (
    <span className="log-line" data-stream={line.stream}>
      <ClockTime at={Date.parse(line.time)} />
      {line.path !== path && (
        <span className="log-step truncate" title={origin}>
          {line.path.slice(path.length).replace(/^\//, "")}
        </span>
      )}
      <span className="log-text">{highlight(line.text.replace(TERMINAL_ESCAPES, ""), term)}</span>
      {line.attempt > 1 && (
        <span className="log-attempt muted" title={origin}>
          try {line.attempt}
        </span>
      )}
    </span>
  );
}
