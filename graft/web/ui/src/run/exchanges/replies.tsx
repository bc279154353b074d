import { useQuery } from "@tanstack/react-query";
import { api, unwrap } from "../../api/client";
import { isOutage } from "../../api/errors";
import { Badge, type Tone } from "../../components";
import { forRun } from "../resources";

const POLL_MS = 1000;

const OUTCOMES: Record<string, [string, Tone]> = {
  pending: ["Pending", "warning"],
  replied: ["Answered", "success"],
  rejected: ["Rejected", "danger"],
  invalid: ["Invalid data", "danger"],
  unanswered: ["Unanswered", "neutral"],
};

export function OutcomeBadge({ status }: { status: string }) {
  const [label, tone] = OUTCOMES[status] ?? [status, "neutral"];
  return <Badge tone={tone}>{label}</Badge>;
}

/** Read the outcome of a request, and poll while it is pending. */
export function useReply(runId: string, id: string) {
  return useQuery({
    queryKey: ["run-reply", runId, id],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/reply", forRun(runId, { id }))),
    refetchInterval: ({ state }) => (state.error ? isOutage(state.error) : state.data?.status === "pending") && POLL_MS,
    gcTime: 0,
  });
}
