import { Handle, type Node, type NodeProps, Position } from "@xyflow/react";
import { ChevronsDownUp, ChevronsUpDown, Undo2 } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "react-router";
import { Button, shownStatus, StatusIcon, toneOf } from "../../components";
import { formatCount, humanize, plural } from "../../lib/format";
import { AnomalyIcon } from "../Assessment";
import { useRunLocation } from "../location";
import { CountsBar, FailedItems, StepDuration, sum } from "../parts";
import { hasItems, type Step } from "../resources";

export type StepBoxNode = Node<{ step: Step; isOpen: boolean; onToggle?: () => void }>;

const KIND_NAMES: Record<string, string> = { nodes: "group", flow: "sub-flow", run: "shell", peer: "other run" };
/** The reason of an async flow's suspended function starts with this, and continues with its source lines. */
const AWAITING = "awaiting ";

function caption(step: Step): ReactNode {
  if (step.is_undone) return "Undone";
  const total = sum(step.counts);
  if (step.counts.failed)
    return (
      <>
        <FailedItems counts={step.counts} /> of {formatCount(total)}
      </>
    );
  if (hasItems(step) && total) return plural(total, step.shape === "map" ? "item" : "iteration");
  const kind = step.role === "body" ? (KIND_NAMES[step.kind] ?? step.kind) : step.role;
  if (step.status === "waiting" && step.reason.startsWith(AWAITING)) return step.reason.slice(AWAITING.length);
  const state = step.line || (step.status === "succeeded" ? kind : humanize(shownStatus(step)));
  return step.attempt > 1 ? `${state} · try ${step.attempt}` : state;
}

export function StepBox({ data: { step, isOpen, onToggle } }: NodeProps<StepBoxNode>) {
  const { href, step: selected } = useRunLocation();
  const containsSelection = !isOpen && [`${step.path}/`, `${step.path}[`].some((prefix) => selected.startsWith(prefix));
  const label = (
    <>
      <span className="row">
        {step.is_undone ? <Undo2 className="muted" /> : <StatusIcon status={shownStatus(step)} />}
        <strong className="truncate">{step.name}</strong>
        <AnomalyIcon path={step.path} />
      </span>
      <span className="graph-caption row muted">
        <span className="truncate">{caption(step)}</span>
        <StepDuration step={step} />
      </span>
      {hasItems(step) && sum(step.counts) > 0 && <CountsBar counts={step.counts} />}
    </>
  );
  return (
    <div
      className={isOpen ? "graph-box open" : "graph-box"}
      data-row={step.kind === "nursery" ? undefined : true}
      data-tone={toneOf(shownStatus(step))}
      data-status={shownStatus(step)}
      data-stacked={hasItems(step)}
    >
      <Handle type="target" position={Position.Left} isConnectable={false} />
      {step.kind === "nursery" ? (
        <div className="graph-label" title={`Nursery at ${step.line}`}>
          {label}
        </div>
      ) : (
        <Link
          className="graph-label"
          to={href({ step: step.path })}
          draggable={false}
          title={step.path}
          aria-current={selected === step.path || containsSelection}
        >
          {label}
        </Link>
      )}
      {onToggle && (
        <Button
          small
          variant="ghost"
          icon={isOpen ? ChevronsDownUp : ChevronsUpDown}
          aria-label={`${isOpen ? "Collapse" : "Expand"} ${step.path}`}
          onClick={onToggle}
        />
      )}
      <Handle type="source" position={Position.Right} isConnectable={false} />
    </div>
  );
}
