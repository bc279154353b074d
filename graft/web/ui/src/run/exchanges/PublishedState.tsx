import { useQuery } from "@tanstack/react-query";
import { useEffect } from "react";
import { api, unwrap } from "../../api/client";
import { isOutage } from "../../api/errors";
import { LIVE } from "../../api/queries";
import { Notice } from "../../components";
import { useRunLocation } from "../location";
import { forRun, type Run } from "../resources";
import "./exchanges.css";
import { Payload } from "./Payload";

/** The fields that a run has published, above its views. */
export function PublishedState({ run }: { run: Run }) {
  const { at } = useRunLocation();
  // The read waits for a flow that is behind, so under `liveKey` it would delay the refresh of the other views.
  const { data, error, refetch } = useQuery({
    queryKey: ["run-state", run.run_id],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/state", forRun(run.run_id))),
    refetchInterval: (query) => !query.state.data?.is_finished && LIVE.refetchInterval,
  });
  useEffect(() => void refetch({ cancelRefetch: false }), [refetch, run.last_event]);
  if (error && !isOutage(error))
    return <Notice tone="warning">Could not read the published state: {error.message}</Notice>;
  const fields = Object.entries(data?.fields ?? {});
  if (!fields.length) return null;
  return (
    <section className="published-state card" aria-label="Published state">
      <h2>
        Published state
        {at !== undefined && <span className="muted small">Latest, not at this event</span>}
        {data?.is_behind && <span className="muted small">The flow has yet to react to a message</span>}
      </h2>
      <dl tabIndex={0}>
        {fields.map(([name, value]) => (
          <div key={name}>
            <dt className="muted small">{name}</dt>
            <dd>
              <Payload value={value} />
            </dd>
          </div>
        ))}
      </dl>
    </section>
  );
}
