import { CircleX, ListOrdered, SearchX } from "lucide-react";
import { useEffect, useRef, useState } from "react";
import { Link } from "react-router";
import type { Schemas } from "../../api/client";
import { hasStatus } from "../../api/errors";
import { Async, Button, Empty } from "../../components";
import { plural } from "../../lib/format";
import { useDebounced } from "../../lib/search";
import { useRunLocation } from "../location";
import { SearchInput } from "../paging";
import type { Run } from "../resources";
import { CallList, CallPager } from "./CallList";
import "./calls.css";
import { type Position, type Selection, useCalls } from "./queries";

const END_TOLERANCE_PX = 8;

interface PageProps {
  run: Run;
  selection: Selection;
  page: Schemas["CallSlice"];
  opensAtEnd: boolean;
}

/** A page that stays scrolled to its end as it grows, until the user scrolls up or expands a row. */
function FollowedPage({ run, selection, page, opensAtEnd }: PageProps) {
  const pane = useRef<HTMLDivElement>(null);
  const isFollowing = useRef(opensAtEnd);
  useEffect(() => {
    const element = pane.current!;
    const observer = new ResizeObserver(() => {
      if (isFollowing.current) element.scrollTop = element.scrollHeight;
    });
    observer.observe(element);
    observer.observe(element.firstElementChild!);
    return () => observer.disconnect();
  }, []);
  return (
    <div
      ref={pane}
      className="scroll call-pane"
      onScroll={({ currentTarget: { scrollHeight, scrollTop, clientHeight } }) => {
        isFollowing.current = scrollHeight - scrollTop - clientHeight < END_TOLERANCE_PX;
      }}
      onClickCapture={({ target }) => {
        if ((target as Element).closest("button")) isFollowing.current = false;
      }}
    >
      <div>
        <CallList run={run} selection={selection} page={page} />
      </div>
    </div>
  );
}

function Pages({ run, selection }: { run: Run; selection: Selection }) {
  const { href } = useRunLocation();
  const [position, setPosition] = useState<Position>({});
  const query = useCalls(run, { ...selection, ...position });
  // A member of an earlier release rejects the query.
  if (hasStatus(query.error, 400))
    return (
      <Empty
        icon={ListOrdered}
        title="The steps of this run cannot be listed"
        action={
          <Link className="button" to={href({ view: "timeline" })}>
            Open the timeline
          </Link>
        }
      >
        {query.error?.message}
      </Empty>
    );
  return (
    <Async query={query}>
      {(page) => {
        if (!page.entries?.length && (selection.search || selection.failed))
          return <Empty icon={SearchX} title={selection.search ? "No matching steps" : "No failed steps"} />;
        if (!page.total && !page.restarts)
          return <Empty icon={ListOrdered} title={run.ended_at ? "The flow called no steps" : "No steps yet"} />;
        return (
          <>
            <FollowedPage
              key={JSON.stringify(position)}
              run={run}
              selection={selection}
              page={page}
              opensAtEnd={position.after === undefined}
            />
            <CallPager page={page} onChange={setPosition} />
          </>
        );
      }}
    </Async>
  );
}

/** The steps of an async run in the order of their calls, opened at the latest. */
export function StepsView({ run }: { run: Run }) {
  const { failed, go } = useRunLocation();
  const [text, setText] = useState("");
  const selection = { search: useDebounced(text) || undefined, failed: failed || undefined };
  const latest = useCalls(run).data;
  // A retry or a restart gives the positions another meaning.
  const key = JSON.stringify([run.run_id, run.generation, latest?.restarts ?? 0, selection]);
  return (
    <>
      <div className="run-toolbar row">
        <SearchInput label="Search steps" value={text} onChange={setText} />
        {latest && <span className="muted small wide-only">{plural(latest.total ?? 0, "step")}</span>}
        <Button small variant="ghost" icon={CircleX} aria-pressed={failed} onClick={() => go({ failed: !failed })}>
          Failed only
        </Button>
      </div>
      <Pages key={key} run={run} selection={selection} />
    </>
  );
}
