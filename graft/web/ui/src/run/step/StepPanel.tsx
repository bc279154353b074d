import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { History, Workflow, X } from "lucide-react";
import { useEffect, useRef } from "react";
import { Link } from "react-router";
import { api, unwrap } from "../../api/client";
import { hasStatus } from "../../api/errors";
import { LIVE } from "../../api/queries";
import { Async, Badge, Button, Empty, shownStatus, StatusBadge, Tabs, toneOf } from "../../components";
import { useKeys } from "../../lib/keyboard";
import { StepActions } from "../actions/StepActions";
import { type Call, isRefused, statusOf, useCallOf } from "../calls/queries";
import { lineage, useRunLocation } from "../location";
import { LogsView } from "../logs/LogsView";
import { Ancestors, StepDuration } from "../parts";
import { forRun, hasItems, keyAt, type Run, type Step } from "../resources";
import { Items } from "./Items";
import { StepOverview } from "./StepOverview";

function StatusRow({ run, step, call }: { run: Run; step: Step; call?: Call }) {
  const { at, scope, href } = useRunLocation();
  const status = call && isRefused(call) ? statusOf(run, call) : shownStatus(step);
  const hasContinued = !!call?.has_continued && toneOf(status) === "danger";
  return (
    <div className="step-status row wrap">
      <StatusBadge status={status} isMuted={hasContinued} />
      {hasContinued && <Badge>Flow continued</Badge>}
      {step.is_undone && <Badge>Undone</Badge>}
      <span className="grow muted">
        <StepDuration step={step} />
      </span>
      {step.shape === "scope" && scope !== step.path && (
        <Link className="button small" to={href({ view: "graph", scope: step.path })}>
          <Workflow />
          Open
        </Link>
      )}
      {at === undefined ? <StepActions run={run} step={step} /> : <Badge tone="warning">Earlier state</Badge>}
    </div>
  );
}

function StepTabs({ run, preferred, onChange }: { run: Run; preferred: string; onChange: (tab: string) => void }) {
  const { runId, step: path, at } = useRunLocation();
  const query = useQuery({
    queryKey: keyAt(runId, at, "step", path),
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/step", forRun(runId, { path, at }))),
    placeholderData: keepPreviousData,
    // Heartbeats and queue positions change without an event.
    ...(at === undefined && !run.ended_at && LIVE),
  });
  const call = useCallOf(run, at === undefined ? query.data?.step : undefined);
  // An async run gains its steps as it makes its calls.
  if (at !== undefined && hasStatus(query.error, 404))
    return <Empty icon={History} title="The run had no such step at this event" />;
  if (run.generation > 1 && hasStatus(query.error, 404))
    return (
      <Empty
        icon={History}
        title={
          run.ended_at ? "The rerun did not reach a step of this name" : "Pending: the rerun has not reached this step"
        }
      />
    );
  return (
    <Async query={query}>
      {(detail) => {
        const { step } = detail;
        const tabs = [
          ...(hasItems(step) && step.started_at
            ? [{ id: "items", label: step.shape === "map" ? "Items" : "Iterations" }]
            : []),
          { id: "overview", label: "Overview" },
          ...(at === undefined ? [{ id: "log", label: "Log" }] : []),
        ];
        const tab = tabs.find(({ id }) => id === preferred) ?? tabs[0]!;
        return (
          <>
            <StatusRow run={run} step={step} call={call} />
            <Tabs label="Views of the step" tabs={tabs} value={tab.id} onChange={onChange} />
            <div className="run-pane" role="tabpanel" aria-label={tab.label}>
              {tab.id === "items" && <Items step={step} />}
              {tab.id === "overview" && <StepOverview detail={detail} call={call} />}
              {tab.id === "log" && <LogsView run={run} path={path} />}
            </div>
          </>
        );
      }}
    </Async>
  );
}

/** The selected step. The panel takes the focus when it opens and returns it when it closes. */
export function StepPanel({ run }: { run: Run }) {
  const { step: path, tab, href, go } = useRunLocation();
  const panel = useRef<HTMLElement>(null);
  const opener = useRef<HTMLElement>(null);
  useEffect(() => {
    if (path && document.activeElement?.matches("a")) opener.current = document.activeElement as HTMLElement;
    panel.current?.focus();
  }, [path]);
  function close() {
    go({ step: "" });
    opener.current?.focus();
  }
  useKeys((event) => event.key === "Escape" && close());
  return (
    <section ref={panel} className="step-panel card" aria-label={`Step ${path}`} tabIndex={-1}>
      <header className="row">
        <div className="run-crumbs row wrap grow">
          <Ancestors path={path} to={(step) => href({ step })} />
          <h2>{lineage(path).at(-1)?.name}</h2>
        </div>
        <Button small variant="ghost" icon={X} aria-label="Close the step" onClick={close} />
      </header>
      <StepTabs key={path} run={run} preferred={tab} onChange={(tab) => go({ tab }, true)} />
    </section>
  );
}
