import { Inbox, Lock, type LucideIcon, SearchX, TriangleAlert } from "lucide-react";
import { Children, type ReactNode } from "react";
import { hasStatus, isOutage } from "../api/errors";
import { Button } from "./Button";
import { Message } from "./Code";
import type { Tone } from "./Status";

/** Show what the server's messages have in backticks as code. */
const withCode = (children: ReactNode) =>
  Children.map(children, (child) => (typeof child === "string" ? <Message text={child} /> : child));

interface EmptyProps {
  title: string;
  icon?: LucideIcon;
  tone?: Tone;
  action?: ReactNode;
  children?: ReactNode;
}

export function Empty({ title, icon: Icon = Inbox, tone = "neutral", action, children }: EmptyProps) {
  return (
    <div className="state" data-tone={tone}>
      <Icon />
      <strong>{title}</strong>
      {children && <div className="muted">{withCode(children)}</div>}
      {action}
    </div>
  );
}

export function Loading({ rows = 4 }: { rows?: number }) {
  return (
    <div className="skeleton stack" role="status" aria-label="Loading">
      {Array.from({ length: rows }, (_, row) => (
        <div key={row} />
      ))}
    </div>
  );
}

export function ErrorState({ error, retry }: { error: Error; retry?: () => unknown }) {
  let look: EmptyProps = {
    title: "Could not load this view",
    icon: TriangleAlert,
    tone: "danger",
    action: retry && <Button onClick={() => retry()}>Try again</Button>,
  };
  if (hasStatus(error, 404)) look = { title: "Not found", icon: SearchX };
  if (hasStatus(error, 403)) look = { title: "Permission denied", icon: Lock };
  return (
    <div role="alert">
      <Empty {...look}>{error.message}</Empty>
    </div>
  );
}

export function Notice({ tone = "neutral", children }: { tone?: Tone; children: ReactNode }) {
  return (
    <div className="notice" data-tone={tone} role={tone === "danger" ? "alert" : "status"}>
      {withCode(children)}
    </div>
  );
}

interface AsyncProps<T> {
  query: { data: T | undefined; error: Error | null; refetch: () => unknown };
  children: (data: T) => ReactNode;
}

/** Render a query's data, error or loading state. Data stays visible during an outage, which the layout reports. */
export function Async<T>({ query: { data, error, refetch }, children }: AsyncProps<T>) {
  if (error && (data === undefined || !isOutage(error))) return <ErrorState error={error} retry={refetch} />;
  return data === undefined ? <Loading /> : children(data);
}
