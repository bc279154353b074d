import { Download } from "lucide-react";
import { Link } from "react-router";
import type { Schemas } from "../../api/client";
import { useCanWrite } from "../../api/session";
import { Facts, Message, Reason, Time } from "../../components";
import { formatCost, formatTime } from "../../lib/format";
import { runUrl } from "../../lib/urls";
import { Artifacts } from "../Artifacts";
import { type Call, isRefused } from "../calls/queries";
import { ErrorTree, Traceback } from "../Errors";
import { Reply } from "../exchanges/RequestsView";
import { useRunLocation } from "../location";
import { Causes, describeCounts, Section, Values } from "../parts";
import { Result } from "../previews/Result";
import { resourceUrl } from "../resources";
import { Attempts, causesOfStatus } from "./Attempts";

type Props = { detail: Schemas["StepDetail"] };

function Output({ detail: { step, has_output, output, output_note } }: Props) {
  const { runId } = useRunLocation();
  const download = has_output && (
    <a
      download
      className="button small ghost icon"
      title="Download the output"
      href={resourceUrl(runId, "step/output", { path: step.path })}
    >
      <Download />
    </a>
  );
  return (
    <Section title="Output" action={download}>
      {has_output ? (
        <Result value={output} note={output_note} path={step.path} at={step.ended_at} />
      ) : (
        <p className="muted">{output_note}</p>
      )}
    </Section>
  );
}

function Rejection({ call }: { call: Call }) {
  const { runId } = useRunLocation();
  const canRead = useCanWrite();
  return (
    <Section title="Rejection">
      {canRead ? (
        <Reply runId={runId} id={call.request_id} />
      ) : (
        <p className="muted">Only users who can send requests can read the reason.</p>
      )}
    </Section>
  );
}

export function StepOverview({ detail, call }: Props & { call?: Call }) {
  const { step, error, traceback, inputs, unknown_inputs, attempts, artifacts } = detail;
  const causes = causesOfStatus(detail);
  const hasInputs = Object.keys(inputs).length > 0;
  const hasUnknownInputs = Object.keys(unknown_inputs).length > 0;
  return (
    <div className="run-content stack scroll" tabIndex={0}>
      {detail.doc && <p>{detail.doc}</p>}
      {call && isRefused(call) && <Rejection call={call} />}
      {error && (
        <ErrorTree
          error={traceback && error.type.startsWith("python.") ? { ...error, detail: "" } : error}
          path={step.path}
          tone={call?.has_continued ? "neutral" : "danger"}
        />
      )}
      {traceback && (
        <Section title="Traceback">
          <Traceback text={traceback} />
        </Section>
      )}
      {causes.length > 0 && (
        <Section title="Why">
          <Causes causes={causes} />
        </Section>
      )}
      <Facts
        items={{
          Action: <code>{detail.summary || step.kind}</code>,
          "Called at": step.line && <code>{step.line}</code>,
          Run: step.other_run && (
            <Link className="link" to={runUrl(step.other_run)}>
              {step.other_run}
            </Link>
          ),
          Item: step.label,
          Items: describeCounts(step.counts),
          Reason: !causes.length && !error && step.reason && <Reason text={step.reason} />,
          Progress: detail.progress,
          Started: step.started_at && formatTime(step.started_at),
          Due: step.due_at && <Time isDue at={step.due_at} />,
          Placement: detail.placement && <Message text={detail.placement} />,
          Cost: detail.cost > 0 && formatCost(detail.cost),
        }}
      />
      {(hasInputs || hasUnknownInputs) && (
        <Section title="Inputs">
          {hasInputs && <Values values={inputs} />}
          {hasUnknownInputs && (
            <div className="muted">
              <Facts items={unknown_inputs} />
            </div>
          )}
        </Section>
      )}
      {(detail.has_output || detail.output_note) && <Output detail={detail} />}
      {artifacts.length > 0 && (
        <Section title="Artifacts">
          <Artifacts artifacts={artifacts} opened={3} />
        </Section>
      )}
      {attempts.length > 0 && (
        <Section title="Attempts">
          <Attempts detail={detail} />
        </Section>
      )}
    </div>
  );
}
