import { useQuery } from "@tanstack/react-query";
import { api, type Schemas, unwrap } from "../api/client";
import { Async, Message, Reason, shownStatus, StatusBadge, toneOf } from "../components";
import { formatDuration, humanize } from "../lib/format";
import { Causes, Section, StepLink } from "./parts";
import { forRun, liveKey, type Run } from "./resources";

function Share({ ms, totalMs }: { ms: number; totalMs: number }) {
  return (
    <>
      <span className="muted numeric">{formatDuration(ms)}</span>
      <span className="run-share">
        <span style={{ width: `${(100 * ms) / Math.max(1, totalMs)}%` }} />
      </span>
    </>
  );
}

function Report({ explanation }: { explanation: Schemas["Explanation"] }) {
  const { steps, took_ms: runMs } = explanation;
  const links = explanation.critical_path.filter((link) => link.took_ms > 0);
  const spent = explanation.spent.filter(({ code }) => code !== "ended");
  const totalMs = links.reduce((total, link) => total + link.took_ms, 0);
  return (
    <div className="run-content stack scroll" tabIndex={0}>
      <h2 className="sr-only">Explanation</h2>
      {steps.length > 0 && (
        <Section title="What happened">
          <ul className="run-list">
            {steps.map(({ path, status, reason, causes, parks_run }) => (
              <li key={path}>
                <div className="row">
                  <span className="grow">
                    <StepLink path={path} />
                  </span>
                  <StatusBadge status={shownStatus({ status, parks_run })} />
                </div>
                {(!causes.length || toneOf(status) === "danger") && <Reason text={reason} />}
                <div className="muted">
                  <Causes causes={causes.filter(({ code }) => code !== "generation" || status === "succeeded")} />
                </div>
              </li>
            ))}
          </ul>
        </Section>
      )}
      <div className="columns">
        <Section title="Critical path">
          <p className="muted">The chain of steps that determined the duration of the run.</p>
          <ol className="run-list">
            {links.map(({ path, took_ms }, index) => (
              <li key={index} className="row">
                <span className="grow">{path ? <StepLink path={path} /> : "Run"}</span>
                <Share ms={took_ms} totalMs={totalMs} />
              </li>
            ))}
          </ol>
        </Section>
        <Section title="Time by activity">
          <p className="muted">
            How the critical path spent {formatDuration(runMs)}
            {totalMs > runMs && `, plus ${formatDuration(totalMs - runMs)} queued, paused or interrupted`}.
          </p>
          <ul className="run-list">
            {spent.map(({ code, text, took_ms }) => (
              <li key={code} className="row">
                <span className="grow">
                  <Message text={humanize(text)} />
                </span>
                <Share ms={took_ms} totalMs={totalMs} />
              </li>
            ))}
          </ul>
        </Section>
      </div>
    </div>
  );
}

export function ExplainView({ run }: { run: Run }) {
  const query = useQuery({
    queryKey: liveKey(run.run_id, "explanation"),
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/explanation", forRun(run.run_id))),
  });
  return <Async query={query}>{(explanation) => <Report explanation={explanation} />}</Async>;
}
