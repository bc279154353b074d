import { useQuery } from "@tanstack/react-query";
import { useRef, useState } from "react";
import { Link, useNavigate } from "react-router";
import { api, type Schemas, unwrap, useIdempotencyKey } from "../api/client";
import { ApiError, FormError, isOutage } from "../api/errors";
import { ActionDialog, Async, Dialog, Field, Notice, readValues, ValueFields, type ValueSpec } from "../components";
import { JsonText } from "../lib/json";
import { runUrl } from "../lib/urls";
import { forRun } from "../run/resources";
import { useFlow } from "./queries";

/** Split an earlier run's params into those that the form can take, and the names of the others. */
function splitParams(specs: readonly ValueSpec[], earlier: Schemas["RunParams"] | undefined) {
  const fits = (name: string) => specs.some((spec) => spec.name === name && !spec.secret);
  const entries = Object.entries(earlier?.texts ?? {}).map(([name, text]) => [name, new JsonText(text)] as const);
  return {
    values: new Map(entries.filter(([name]) => fits(name))),
    omitted: [...(earlier?.omitted ?? []), ...entries.map(([name]) => name).filter((name) => !fits(name))],
  };
}

type StartRequest = Schemas["StartFlowRequest"];

const isKeyReused = (error: unknown) => error instanceof ApiError && error.code === "idempotency_key_reused";

/** Start the current version of a flow. With `like`, the form has the params of that run. */
export function StartDialog({ name, like, onClose }: { name: string; like?: string; onClose: () => void }) {
  const flow = useFlow(name);
  const earlier = useQuery({
    queryKey: ["params", like],
    enabled: !!like,
    staleTime: "static",
    gcTime: 0,
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/params", forRun(like!))),
  });
  const navigate = useNavigate();
  /** The requests that got no response, and the runs that such requests turned out to have started. */
  const unanswered = useRef<StartRequest[]>([]);
  const [recovered, setRecovered] = useState<string[]>([]);
  const headers = useIdempotencyKey(recovered.length);
  const title = like ? `Run ${name} again` : `Start ${name}`;
  if (!flow.data || (like && !earlier.data))
    return (
      <Dialog title={title} onClose={onClose}>
        <Async<unknown> query={flow.data ? earlier : flow}>{() => null}</Async>
      </Dialog>
    );
  const { params: specs, deployment } = flow.data;
  const { values, omitted } = splitParams(specs, earlier.data);
  const send = (body: StartRequest) =>
    unwrap(api.POST("/api/v1/flows/{name}/runs", { params: { path: { name } }, headers, body }));

  /** Find the unanswered request that has used the key. The server repeats the response to that one only. */
  async function recover() {
    for (const body of unanswered.current) {
      try {
        setRecovered([...recovered, (await send(body)).run_id]);
        unanswered.current = [];
        throw new Error("No second run was started. Submit again to start one with these values.");
      } catch (error) {
        if (!isKeyReused(error)) throw error;
      }
    }
  }

  async function start(form: FormData) {
    const body = { params: readValues(specs, form, values), run_id: String(form.get("run_id")).trim() || null };
    const mayBeOwn = unanswered.current.some(({ run_id }) => run_id === body.run_id);
    // The API would return the existing run, if it has the same params.
    if (body.run_id && !mayBeOwn && (await api.GET("/api/v1/runs/{run_id}/params", forRun(body.run_id))).data)
      throw new FormError("No run was started.", new Map([["run_id", "another run has this id"]]));
    try {
      return await send(body);
    } catch (error) {
      if (isOutage(error)) unanswered.current.push(body);
      if (isKeyReused(error)) await recover();
      throw error;
    }
  }
  return (
    <ActionDialog
      title={title}
      confirm="Start run"
      action={start}
      onDone={(run) => navigate(runUrl(run.run_id))}
      onClose={onClose}
    >
      {like && deployment && (
        <p className="muted">
          Starts a new run of v{deployment.version}
          {values.size > 0 && `, with the params of ${like}`}.
        </p>
      )}
      {omitted.length > 0 && (
        <Notice tone="warning">
          Not copied: <code>{omitted.join(", ")}</code>. Secret, very large and removed params never are.
        </Notice>
      )}
      <ValueFields specs={specs} values={values} />
      <Field label="Run id" note="optional">
        <input name="run_id" placeholder="Generated" autoComplete="off" />
      </Field>
      {recovered.map((runId) => (
        <Notice key={runId} tone="warning">
          An earlier attempt did start{" "}
          <Link className="link" to={runUrl(runId)} onClick={onClose}>
            {runId}
          </Link>
          , with the values that the form had then.
        </Notice>
      ))}
    </ActionDialog>
  );
}
