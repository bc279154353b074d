import { useQuery } from "@tanstack/react-query";
import { ChevronLeft, ChevronRight, History } from "lucide-react";
import { useEffect, useEffectEvent, useState } from "react";
import { api, type Schemas, unwrap } from "../../api/client";
import { Button } from "../../components";
import { useRunLocation } from "../location";
import { ClockTime } from "../parts";
import { forRun } from "../resources";

type RunEvent = Schemas["EventView"];

const DRAG_DELAY_MS = 80;

const describe = ({ path, what }: RunEvent) => `${path || "Run"} ${what.replaceAll("_", " ")}`;

/** Return the event `at` and its neighbors. A long history has too many events for each to be a stop on the slider. */
function useNeighbors(runId: string, at: number, lastEvent: number) {
  const read = async (order: "asc" | "desc", cursor: number) =>
    (await unwrap(api.GET("/api/v1/runs/{run_id}/events", forRun(runId, { order, cursor: String(cursor), limit: 2 }))))
      .items;
  return useQuery({
    queryKey: ["run-neighbors", runId, at, at < lastEvent],
    async queryFn() {
      const [[current, previous], [next]] = await Promise.all([read("desc", at + 1), read("asc", at)]);
      return { previous, current, next };
    },
  }).data;
}

function Slider({ at, lastEvent }: { at: number; lastEvent: number }) {
  const { runId, go } = useRunLocation();
  // The stops are not live, because they would shift under the pointer.
  const history = useQuery({
    queryKey: ["run-history", runId],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/history", forRun(runId))),
    gcTime: 0,
  });
  const stops = history.data?.events ?? [];
  const neighbors = useNeighbors(runId, at, lastEvent);
  const [dragged, setDragged] = useState<RunEvent>();
  const seek = (event?: RunEvent) => event && go({ at: event.seq }, true);
  const settle = useEffectEvent(() => {
    seek(dragged);
    setDragged(undefined);
  });
  useEffect(() => {
    const timer = dragged && setTimeout(() => settle(), DRAG_DELAY_MS);
    return () => clearTimeout(timer);
  }, [dragged]);

  if (history.error)
    return (
      <span className="grow" role="alert">
        {history.error.message}
      </span>
    );
  const shown = dragged ?? neighbors?.current ?? stops.find(({ seq }) => seq === at);
  return (
    <>
      <Button
        small
        icon={ChevronLeft}
        aria-label="Previous event"
        aria-disabled={!neighbors?.previous}
        onClick={() => seek(neighbors?.previous)}
      />
      <Button
        small
        icon={ChevronRight}
        aria-label="Next event"
        aria-disabled={!neighbors?.next}
        onClick={() => seek(neighbors?.next)}
      />
      <input
        type="range"
        className="grow"
        aria-label="Event"
        aria-valuetext={shown && describe(shown)}
        disabled={!stops.length}
        max={Math.max(0, stops.length - 1)}
        value={stops.findLastIndex(({ seq }) => seq <= (dragged?.seq ?? at))}
        onChange={(event) => setDragged(stops[event.target.valueAsNumber])}
      />
      <span className="history-event row small">
        {shown && (
          <>
            <ClockTime at={shown.at} />
            <span className="truncate" title={describe(shown)}>
              {describe(shown)}
            </span>
          </>
        )}
      </span>
    </>
  );
}

export function HistorySlider({ lastEvent }: { lastEvent: number }) {
  const { at, go } = useRunLocation();
  const isLatest = at === undefined;
  return (
    <div className="history-slider row wrap">
      <Button
        small
        icon={History}
        variant={isLatest ? undefined : "primary"}
        onClick={() => go({ at: isLatest ? lastEvent : undefined })}
      >
        {isLatest ? "History" : "Back to latest"}
      </Button>
      {isLatest ? (
        <span className="muted small">See the run as it was at any event.</span>
      ) : (
        <Slider at={at} lastEvent={lastEvent} />
      )}
    </div>
  );
}
