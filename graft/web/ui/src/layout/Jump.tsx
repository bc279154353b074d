import { useQuery } from "@tanstack/react-query";
import { Boxes, CalendarClock, Search, Workflow } from "lucide-react";
import { type KeyboardEvent as ReactKeyboardEvent, type ReactNode, useEffect, useState } from "react";
import { useNavigate } from "react-router";
import { api, unwrap } from "../api/client";
import { useApps, useHasApps } from "../apps/queries";
import { Button, Dialog, shownStatus, StatusIcon } from "../components";
import { useFlows } from "../flows/queries";
import { useDebounced } from "../lib/search";
import { appUrl, flowUrl, runUrl, scheduleUrl } from "../lib/urls";
import { Params } from "../runs/cells";
import { useRuns } from "../runs/queries";

const MAX_MATCHES = 5; // of each kind
const WORD = /[\p{L}\p{N}_]/u;

interface Destination {
  to: string;
  icon: ReactNode;
  label: string;
  note: string;
  details?: ReactNode;
}

function useDestinations(text: string): Destination[] {
  const flows = useFlows({ live: false }).data ?? [];
  const apps = useApps({ live: false, enabled: useHasApps() }).data ?? [];
  const matches = ({ name }: { name: string }) => name.toLowerCase().includes(text.toLowerCase());
  const settled = useDebounced(text);
  const byPrefix = useRuns({ prefix: settled, limit: MAX_MATCHES }).data?.items ?? [];
  const search = useRuns({ search: WORD.test(settled) ? settled : "", limit: MAX_MATCHES });
  // Enter opens the first destination, so the matches of an earlier text must not stay listed.
  const isCurrent = settled === text && WORD.test(text) && !search.isPlaceholderData;
  const found = [
    ...byPrefix.filter((run) => run.run_id.startsWith(text)),
    ...((isCurrent && search.data?.items) || []),
  ];
  const request = { search: settled.slice(0, 400), limit: MAX_MATCHES };
  const schedules = useQuery({
    enabled: !!settled,
    queryKey: ["schedules", request],
    queryFn: () => unwrap(api.GET("/api/v1/schedules", { params: { query: request } })),
  });
  const runs = [...new Map(found.map((run) => [run.run_id, run])).values()];
  return [
    ...flows
      .filter(matches)
      .slice(0, MAX_MATCHES)
      .map(({ name }) => ({ to: flowUrl(name), icon: <Workflow />, label: name, note: "Flow" })),
    ...apps
      .filter(matches)
      .slice(0, MAX_MATCHES)
      .map(({ name }) => ({ to: appUrl(name), icon: <Boxes />, label: name, note: "App" })),
    ...runs.map((run) => ({
      to: runUrl(run.run_id),
      icon: <StatusIcon status={shownStatus(run)} />,
      label: run.run_id,
      note: run.alias ? `@${run.alias} · ${run.name}` : run.name,
      details: <Params params={run.params} />,
    })),
    ...((settled === text && schedules.data?.items) || []).map(({ flow, name, tenant }) => ({
      to: scheduleUrl(flow, name),
      icon: <CalendarClock />,
      label: name,
      note: tenant ? `Schedule · ${tenant}` : "Schedule",
    })),
    { to: `/runs?${new URLSearchParams({ search: text })}`, icon: <Search />, label: "Search all runs", note: text },
  ];
}

function JumpDialog({ onClose }: { onClose: () => void }) {
  const navigate = useNavigate();
  const [text, setText] = useState("");
  const [position, setPosition] = useState(0);
  const destinations = useDestinations(text.trim());
  const active = Math.min(position, destinations.length - 1);
  function open(index: number) {
    onClose();
    void navigate(destinations[index]!.to);
  }
  function onKeyDown(event: ReactKeyboardEvent) {
    if (event.key === "Enter") open(active);
    else if (event.key === "ArrowDown") setPosition(active + 1);
    else if (event.key === "ArrowUp") setPosition(Math.max(0, active - 1));
    else return;
    event.preventDefault();
  }
  return (
    <Dialog title="Jump to" onClose={onClose}>
      <input
        role="combobox"
        aria-label="Flow, app, run id, alias or param"
        placeholder="Flow, app, run id, alias or param"
        aria-expanded
        aria-controls="jump"
        aria-activedescendant={`jump-${active}`}
        value={text}
        onKeyDown={onKeyDown}
        onChange={(event) => {
          setText(event.target.value);
          setPosition(0);
        }}
      />
      <div id="jump" className="jump-results" role="listbox" aria-label="Matches">
        {destinations.map(({ to, icon, label, note, details }, index) => (
          <div
            key={to}
            id={`jump-${index}`}
            className="row"
            role="option"
            aria-selected={index === active}
            onClick={() => open(index)}
          >
            {icon}
            <span className="grow truncate">
              {label}
              {details}
            </span>
            <span className="muted small truncate">{note}</span>
          </div>
        ))}
      </div>
    </Dialog>
  );
}

/** The quick switcher for flows, apps, runs and schedules. */
export function Jump() {
  const [open, setOpen] = useState(false);
  useEffect(() => {
    function listener(event: KeyboardEvent) {
      if (event.key !== "k" || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      setOpen(true);
    }
    document.addEventListener("keydown", listener);
    return () => document.removeEventListener("keydown", listener);
  }, []);
  return (
    <>
      <Button className="jump wide-only" icon={Search} onClick={() => setOpen(true)}>
        <span className="grow">Jump to…</span>
        <kbd>{navigator.userAgent.includes("Mac") ? "⌘K" : "Ctrl K"}</kbd>
      </Button>
      {open && <JumpDialog onClose={() => setOpen(false)} />}
    </>
  );
}
