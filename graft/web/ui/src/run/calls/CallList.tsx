/** The rows of a list of calls. A loop or an async sub-flow expands into another such list. */

import { ChevronDown, ChevronFirst, ChevronLast, ChevronLeft, ChevronRight, Repeat } from "lucide-react";
import { useState } from "react";
import { Link } from "react-router";
import type { Schemas } from "../../api/client";
import { Async, Badge, Button, StatusIcon, Time, toneOf } from "../../components";
import { formatCount, formatDuration, humanize, plural } from "../../lib/format";
import { describeReason } from "../../lib/reasons";
import { useRunLocation } from "../location";
import type { Run } from "../resources";
import { type Call, isRefused, type Position, type Selection, statusOf, useCalls } from "./queries";

const NESTED_PAGE_SIZE = 15;
/** A list of failures opens its sub-flows if it has no more rows than this, since each takes a request. */
const MAX_OPENED = 5;

interface Context {
  run: Run;
  selection: Selection;
}

function Toggle({ label, isOpen, onClick }: { label: string; isOpen: boolean; onClick: () => void }) {
  return (
    <Button
      small
      variant="ghost"
      icon={isOpen ? ChevronDown : ChevronRight}
      aria-label={label}
      aria-expanded={isOpen}
      onClick={onClick}
    />
  );
}

function CallItem({ run, selection, call, opens = false }: Context & { call: Call; opens?: boolean }) {
  const { href, step } = useRunLocation();
  const [choice, setChoice] = useState<boolean>();
  const status = statusOf(run, call);
  const isOpen = call.is_async_flow && (choice ?? (opens || call.took_ms === null));
  const name = call.path.slice(call.path.lastIndexOf("/") + 1);
  const isFailed = toneOf(status) === "danger";
  const data = call.payload || call.arguments;
  const reason = call.status === "succeeded" ? "" : describeReason(call.reason);
  // The arguments tell a failed call from the others of its name.
  const detail = isFailed && data && reason ? `${data} · ${reason}` : reason || data;
  return (
    <li>
      <div className="call-row" data-row aria-current={call.path === step || undefined}>
        {call.is_async_flow ? (
          <Toggle label={`Steps of ${name}`} isOpen={isOpen} onClick={() => setChoice(!isOpen)} />
        ) : (
          <span />
        )}
        <Link className="call-cells" to={href({ step: call.path })}>
          <StatusIcon status={status} isMuted={isFailed && call.has_continued} />
          <span className="call-name">
            <strong>{name}</strong>
            {call.attempt > 1 && <Badge>Attempt {call.attempt}</Badge>}
            {isRefused(call) && <Badge tone={toneOf(status)}>{humanize(status)}</Badge>}
            {isFailed && call.has_continued && <Badge>Flow continued</Badge>}
            {call.undo_status && (
              <Badge tone={toneOf(call.undo_status)}>
                {call.undo_status === "succeeded" ? "Undone" : `Undo ${call.undo_status.replace("_", " ")}`}
              </Badge>
            )}
            {call.failures > Number(isFailed) && (
              <span className="run-failed-items" data-continued={call.has_continued}>
                {formatCount(call.failures)} failed
              </span>
            )}
          </span>
          <span className={isFailed && !call.has_continued ? "call-detail failed" : "call-detail"} title={detail}>
            {detail}
          </span>
          <span className="call-line" title={call.line}>
            {call.line}
          </span>
          <span className="call-time">{call.started_at && <Time at={call.started_at} />}</span>
          <span className="call-time numeric">{call.took_ms !== null && formatDuration(call.took_ms)}</span>
        </Link>
      </div>
      {isOpen && <NestedList run={run} selection={{ path: call.path, failed: selection.failed }} />}
    </li>
  );
}

function LoopItem({ run, selection, loop }: Context & { loop: Schemas["CallLoop"] }) {
  const [shown, setShown] = useState<"none" | "all" | "failed">("none");
  const names = loop.names.join(", ") + (loop.other_names ? ` and ${formatCount(loop.other_names)} more` : "");
  const inside = { path: selection.path, start: loop.start, end: loop.end, failed: shown === "failed" };
  const toggle = () => setShown(shown === "none" ? "all" : "none");
  return (
    <li>
      <div className="call-row">
        <Toggle label={`Steps of the loop of ${names}`} isOpen={shown !== "none"} onClick={toggle} />
        <div className="call-cells">
          <Repeat role="img" aria-label="Loop" className="muted" />
          <span className="call-name">
            <button type="button" tabIndex={-1} onClick={toggle}>
              <strong>{names}</strong>
            </button>
          </span>
          <span className="call-detail">
            {plural(loop.end - loop.start, "step")}
            {loop.unfinished > 1 && `, ${formatCount(loop.unfinished)} unfinished`}
            {loop.failures > 0 && (
              <button
                type="button"
                className="run-failed-link"
                data-continued={loop.has_continued}
                aria-pressed={shown === "failed"}
                onClick={() => setShown(shown === "failed" ? "all" : "failed")}
              >
                {formatCount(loop.failures)} failed
              </button>
            )}
          </span>
          <span className="call-line" title={loop.line}>
            {loop.line}
          </span>
        </div>
      </div>
      {shown !== "none" ? (
        <NestedList key={shown} run={run} selection={inside} />
      ) : (
        <ul className="call-list call-nested">
          {loop.current.map((call) => (
            <CallItem key={call.path} run={run} selection={selection} call={call} />
          ))}
        </ul>
      )}
    </li>
  );
}

export function CallList({ run, selection, page }: Context & { page: Schemas["CallSlice"] }) {
  const entries = page.entries ?? [];
  const opens = !!selection.failed && entries.length <= MAX_OPENED;
  return (
    <>
      {!!page.restarts && selection.end === undefined && page.earlier === null && (
        <p className="call-note muted small">
          The flow has restarted {page.restarts === 1 ? "once" : plural(page.restarts, "time")}. These are its steps
          since then; earlier ones are in Events.
        </p>
      )}
      <ul className="call-list">
        {entries.map(({ call, loop }) =>
          call ? (
            <CallItem key={call.path} run={run} selection={selection} call={call} opens={opens} />
          ) : (
            loop && <LoopItem key={loop.start} run={run} selection={selection} loop={loop} />
          ),
        )}
      </ul>
    </>
  );
}

export function CallPager({ page, onChange }: { page: Schemas["CallSlice"]; onChange: (to: Position) => void }) {
  const earlier = page.earlier ?? undefined;
  const later = page.later ?? undefined;
  const isFirst = earlier === undefined;
  const isLast = later === undefined;
  if (isFirst && isLast) return null;
  return (
    <div className="run-pager row">
      <span className="grow muted small">{isLast ? "Latest steps" : isFirst ? "First steps" : "Earlier steps"}</span>
      <Button
        small
        icon={ChevronFirst}
        aria-label="First page"
        disabled={isFirst}
        onClick={() => onChange({ after: 0 })}
      />
      <Button
        small
        icon={ChevronLeft}
        aria-label="Previous page"
        disabled={isFirst}
        onClick={() => onChange({ before: earlier })}
      />
      <Button
        small
        icon={ChevronRight}
        aria-label="Next page"
        disabled={isLast}
        onClick={() => onChange({ after: later })}
      />
      <Button small icon={ChevronLast} aria-label="Latest page" disabled={isLast} onClick={() => onChange({})} />
    </div>
  );
}

function NestedList({ run, selection }: Context) {
  const [position, setPosition] = useState<Position>({});
  const query = useCalls(run, { ...selection, ...position, limit: NESTED_PAGE_SIZE });
  return (
    <div className="call-nested">
      <Async query={query}>
        {(page) => (
          <>
            {/* The list opens at its latest page, so the pager comes first to show that there are earlier ones. */}
            <CallPager page={page} onChange={setPosition} />
            <CallList run={run} selection={selection} page={page} />
            {!page.entries?.length && (
              <p className="call-note muted small">{selection.failed ? "None of its steps failed." : "No steps"}</p>
            )}
          </>
        )}
      </Async>
    </div>
  );
}
