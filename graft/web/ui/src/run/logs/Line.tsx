import { type CSSProperties, memo, type ReactNode } from "react";
import { ExternalLink } from "../../lib/links";
import { ClockTime } from "../parts";
import type { Row } from "./rows";
import { type Span, toSpans } from "./terminal";

function Styled({ span, linked }: { span: Span; linked: boolean }) {
  const { content, fg, bg, decorations = [], link, isMatch } = span;
  const classes = [...(fg ? ["fg"] : []), ...(bg ? ["bg"] : []), ...decorations].map((name) => `ansi-${name}`);
  let node: ReactNode = isMatch ? <mark>{content}</mark> : content;
  if (classes.length) {
    const colors = { "--ansi-fg": fg && `rgb(${fg})`, "--ansi-bg": bg && `rgb(${bg})` } as CSSProperties;
    node = (
      <span className={classes.join(" ")} style={colors}>
        {node}
      </span>
    );
  }
  return link && linked ? (
    <ExternalLink href={link} title={link}>
      {node}
    </ExternalLink>
  ) : (
    node
  );
}

interface Props extends Row {
  path: string;
  term: string;
  /** False inside a button, which cannot contain links. */
  linked?: boolean;
}

/** A line of the log of the step at `path`. It names its step if that is a nested one. */
export const Line = memo(function Line({ line, text, marker, path, term, linked = true }: Props) {
  const origin = [line.path, `attempt ${line.attempt}`, line.stream, line.member].filter(Boolean).join(" · ");
  const step = line.path.slice(path.length).replace(/^\//, "");
  return (
    <>
      {marker && <span className="log-marker">{step ? `${step} · ${marker}` : marker}</span>}
      {text !== null && (
        <span className="log-line" data-stream={line.stream}>
          <ClockTime at={Date.parse(line.time)} />
          {line.path !== path && (
            <span className="log-step truncate" title={origin}>
              {step}
            </span>
          )}
          <span className="log-text">
            {toSpans(text, term).map((span, index) => (
              <Styled key={index} span={span} linked={linked} />
            ))}
          </span>
          {line.attempt > 1 && (
            <span className="log-attempt muted" title={origin}>
              try {line.attempt}
            </span>
          )}
        </span>
      )}
    </>
  );
});
