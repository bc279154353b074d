/** The lines of a log as they are displayed, which depends on the earlier lines of the same step. */

import type { Schemas } from "../../api/client";
import type { LogPage } from "./pages";
import { openStyles } from "./terminal";

type LogLine = Schemas["LogLine"];

/** `RESTART_NOTE` in `graft/api/logs.py`. */
const RESTART_NOTE = "the step started again";

export interface Row {
  line: LogLine;
  /** The text with its continuations, after the styles that earlier lines left open. Null if it is only a marker. */
  text: string | null;
  marker: string;
}

function markerBetween(previous: LogLine | undefined, line: LogLine): string {
  if (!previous?.attempt || !line.attempt) return "";
  if (line.attempt !== previous.attempt) return `Attempt ${line.attempt}`;
  return line.member && previous.member && line.member !== previous.member ? `Now on ${line.member}` : "";
}

/** Return the rows of each page. */
export function toRows(pages: LogPage[]): Row[][] {
  const steps = new Map<string, { last: LogLine; streams: Map<string, Row> }>();
  return pages.map((page) =>
    page.lines.flatMap((line): Row[] => {
      const step = steps.get(line.path);
      const isRestart = line.stream === "graft" && line.text === RESTART_NOTE;
      const marker = isRestart ? `Started again · attempt ${line.attempt}` : markerBetween(step?.last, line);
      const streams = step && !marker ? step.streams : new Map<string, Row>();
      steps.set(line.path, { last: line, streams });
      if (isRestart) return [{ line, text: null, marker }];
      const previous = streams.get(line.stream);
      if (previous && line.continues) {
        previous.text += line.text;
        return [];
      }
      const row = { line, text: openStyles(previous?.text ?? "") + line.text, marker };
      streams.set(line.stream, row);
      return [row];
    }),
  );
}
