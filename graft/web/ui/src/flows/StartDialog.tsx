import { useQuery } from "@tanstack/react-query";
import { useNavigate } from "react-router";
import { api, type Schemas, unwrap, useIdempotencyKey } from "../api/client";
import { FormError } from "../api/errors";
import { ActionDialog, Async, Dialog, Field, Notice, readValues, ValueFields, type ValueSpec } from "../components";
import { runUrl } from "../lib/urls";
import { forRun } from "../run/resources";
import { useFlow } from "./queries";

/** Split an earlier run's params into those that the form can take, and the names of the others. */
function splitParams(specs: readonly ValueSpec[], earlier: Schemas["RunParams"] | undefined) {
  const fits = (name: string) => specs.some((spec) => spec.name === name && !spec.secret);
  const entries = Object.entries(earlier?.values ?? {});
  return {
    values: new Map(entries.filter(([name]) => fits(name))),
    omitted: [...(earlier?.omitted ?? []), ...entries.map(([name]) => name).filter((name) => !fits(name))],
  };
}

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
  const headers = useIdempotencyKey();
  const title = like ? `Run ${name} again` : `Start ${name}`;
  if (!flow.data || (like && !earlier.data))
    return (
      <Dialog title={title} onClose={onClose}>
        <Async<unknown> query={flow.data ? earlier : flow}>{() => null}</Async>
      </Dialog>
    );
  const { params: specs, deployment } = flow.data;
  const { values, omitted } = splitParams(specs, earlier.data);
  async function start(form: FormData) {
    const body = { params: readValues(specs, form, values), run_id: String(form.get("run_id")).trim() || null };
    // The API would return the existing run, if it has the same params.
    if (body.run_id && (await api.GET("/api/v1/runs/{run_id}/params", forRun(body.run_id))).data)
      throw new FormError("No run was started.", new Map([["run_id", "another run has this id"]]));
    return unwrap(api.POST("/api/v1/flows/{name}/runs", { params: { path: { name } }, headers, body }));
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
    </ActionDialog>
  );
}
