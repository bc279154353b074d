import { useQuery } from "@tanstack/react-query";
import { CircleX } from "lucide-react";
import { api, type Schemas, unwrap } from "../api/client";
import { Code, type Tone } from "../components";
import { plural } from "../lib/format";
import { useCallOf } from "./calls/queries";
import { StepLink } from "./parts";
import { forRun, liveKey, type Run } from "./resources";

type StepError = Schemas["ErrorRecord"];

const MAX_CAUSES = 10;

const leaves = (error: StepError): StepError[] =>
  error.type === "group" && error.cause?.length ? error.cause.flatMap(leaves) : [error];

/** A link to the step that has failed a run, with its arguments or the name of the map item that it belongs to. */
function FailedStep({ run }: { run: Run }) {
  const { run_id: runId, failed_step: path } = run;
  const itemPath = path.slice(0, path.lastIndexOf("]") + 1) || path;
  const { data } = useQuery({
    queryKey: liveKey(runId, "step", itemPath),
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/step", forRun(runId, { path: itemPath }))),
  });
  const call = useCallOf(run, data?.step);
  return <StepLink path={path}>{[path, data?.step.label || call?.arguments].filter(Boolean).join(" ")}</StepLink>;
}

/** The first failure of a run in one line, with a link to its step. */
export function ErrorSummary({ run, error }: { run: Run; error: StepError }) {
  const line = run.error_line;
  const [first = error, ...others] = leaves(error);
  return (
    <section className="run-failure notice row" data-tone="danger" aria-label="Failure">
      <CircleX />
      {run.failed_step && <FailedStep run={run} />}
      <span className="grow truncate" title={line || first.title}>
        {line || first.title}
      </span>
      {others.length > 0 && <span className="numeric">and {plural(others.length, "other error")}</span>}
      <code className="wide-only">{first.type}</code>
    </section>
  );
}

/** An error with its causes. Errors of steps other than `path` link to their step. */
export function ErrorTree({ error, path = "", tone = "danger" }: { error: StepError; path?: string; tone?: Tone }) {
  const causes = error.cause ?? [];
  return (
    <div className="run-error notice" data-tone={tone}>
      <div className="row wrap">
        {error.node && error.node !== path && <StepLink path={error.node} />}
        <code>{error.type}</code>
      </div>
      <strong>{error.title}</strong>
      {error.detail && <pre>{error.detail}</pre>}
      {causes.slice(0, MAX_CAUSES).map((cause, index) => (
        <ErrorTree key={index} error={cause} path={error.node} tone={tone} />
      ))}
      {causes.length > MAX_CAUSES && <p>and {plural(causes.length - MAX_CAUSES, "other error")}</p>}
    </div>
  );
}

/** A Python traceback. Its lines wrap, so it omits the carets that would point into them. */
export function Traceback({ text }: { text: string }) {
  return <Code>{text.replace(/\n[ |]*~*\^[~^]*$/gm, "")}</Code>;
}
