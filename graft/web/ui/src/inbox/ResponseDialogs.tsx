import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, type Schemas, unwrap } from "../api/client";
import { ActionDialog, Async } from "../components";
import { readValues, ValueFields } from "../components/ValueFields";
import { Linked } from "../lib/links";
import { JsonField, readJson, readReason, ReasonField, useRunRequest } from "../run/actions/forms";
import { forRun } from "../run/resources";
import { askOf } from "./subject";

interface Props {
  item: Schemas["InboxItem"];
  onClose: () => void;
}

const OUTCOMES = [
  { value: "did", label: "It took effect", hint: "The step counts as succeeded and does not run again." },
  { value: "did_not", label: "It had no effect", hint: "The step runs again." },
] as const;

const noLongerWaiting = (path: string) => `${path} is no longer waiting for this answer.`;

function Prompt({ item }: Pick<Props, "item">) {
  return (
    <blockquote className="inbox-prompt">
      <p>
        <Linked text={askOf(item)} />
      </p>
      <p className="muted small">
        {item.name} · {item.run_id}
      </p>
    </blockquote>
  );
}

export function ApproveDialog({ item, onClose }: Props) {
  const { run_id: runId, path } = item;
  const request = useRunRequest(runId);
  const query = useQuery({
    queryKey: ["approval", runId, path],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/approval", forRun(runId, { path }))),
    staleTime: "static",
    gcTime: 0,
  });
  async function approve(form: FormData) {
    const body = { path, since: item.since, data: readValues(query.data!.fields, form), reason: readReason(form) };
    await unwrap(api.POST("/api/v1/runs/{run_id}/approve", { ...request, body }));
  }
  return (
    <ActionDialog
      title={`Approve ${path}?`}
      confirm="Approve"
      success={`Approved ${path}`}
      obsolete={noLongerWaiting(path)}
      disabled={!query.data}
      action={approve}
      onClose={onClose}
    >
      <Prompt item={item} />
      <Async query={query}>
        {({ fields }) => (
          <>
            <ValueFields specs={fields} />
            <ReasonField label="Note" />
          </>
        )}
      </Async>
    </ActionDialog>
  );
}

export function RejectDialog({ item, onClose }: Props) {
  const runId = item.run_id;
  const path = item.message_path || item.path;
  const request = useRunRequest(runId);
  return (
    <ActionDialog
      danger
      title={`Reject ${path}?`}
      confirm="Reject"
      success={`Rejected ${path}`}
      obsolete={noLongerWaiting(path)}
      onClose={onClose}
      action={(form) =>
        unwrap(
          api.POST("/api/v1/runs/{run_id}/reject", {
            ...request,
            body: { path, since: item.since, reason: readReason(form) },
          }),
        )
      }
    >
      <Prompt item={item} />
      {item.message_path ? (
        <p className="muted">The sender gets an error, and the run continues with the state from before the message.</p>
      ) : (
        <p className="muted">
          The step fails with the error <code>rejected</code>.
        </p>
      )}
      <ReasonField />
    </ActionDialog>
  );
}

/** Neither outcome is preselected, because the wrong one repeats or loses a side effect. */
export function ResolveDialog({ item, onClose }: Props) {
  const { run_id: runId, path } = item;
  const request = useRunRequest(runId);
  const [answer, setAnswer] = useState<"did" | "did_not">();
  async function resolve(form: FormData) {
    const body = {
      path,
      since: item.since,
      answer: answer!,
      result: readJson(form, "Result"),
      reason: readReason(form),
    };
    await unwrap(api.POST("/api/v1/runs/{run_id}/resolve", { ...request, body }));
  }
  return (
    <ActionDialog
      title={`Did ${path} take effect?`}
      confirm="Resolve"
      success={`Resolved ${path}`}
      obsolete={`${path} has been resolved meanwhile, and may have run again.`}
      disabled={!answer}
      action={resolve}
      onClose={onClose}
    >
      <Prompt item={item} />
      {item.is_notice && <p>The step has finished, so your answer applies when the run is retried.</p>}
      <div className="field" role="radiogroup" aria-label="Outcome">
        {OUTCOMES.map(({ value, label, hint }) => (
          <label key={value} className="inbox-choice row">
            <input type="radio" name="answer" checked={answer === value} onChange={() => setAnswer(value)} />
            <span>
              {label}
              <span className="muted small">{hint}</span>
            </span>
          </label>
        ))}
      </div>
      {answer === "did" && <JsonField label="Result" hint="Passed to the steps that depend on this one." />}
      <ReasonField />
    </ActionDialog>
  );
}
