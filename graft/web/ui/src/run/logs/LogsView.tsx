import { useQuery } from "@tanstack/react-query";
import { ArrowDownToLine, ArrowLeft, ArrowUpToLine, Download, SearchX, WrapText } from "lucide-react";
import { useId, useState } from "react";
import { api, type Schemas, unwrap } from "../../api/client";
import { LIVE } from "../../api/queries";
import { Async, Button, Empty, Notice } from "../../components";
import { useDebounced } from "../../lib/search";
import { Pager, SearchInput, usePaging } from "../paging";
import { forRun, resourceUrl, type Run } from "../resources";
import { Line } from "./Line";
import "./logs.css";
import { LogWindow } from "./LogWindow";
import { readPage } from "./pages";

const START = "start";
const CONTEXT_LINES = 5;
const WRAP_SETTING = "graft.logs.wrap";
const LEVELS = { info: "Without debug", warning: "Warnings and errors", error: "Errors" };

type Level = keyof typeof LEVELS;

interface Props {
  run: Run;
  path: string;
  term: string;
}

/** The log from the cursor `after`, or its end. */
function Log({ after, ...props }: Props & { after?: string }) {
  const { run, path } = props;
  const query = useQuery({
    queryKey: ["run-log", useId()],
    queryFn: () =>
      Promise.all([
        ...(after && after !== START ? [readPage(run.run_id, path, { before: after }, CONTEXT_LINES)] : []),
        readPage(run.run_id, path, { after }),
      ]),
    staleTime: "static",
    gcTime: 0,
  });
  return <Async query={query}>{(pages) => <LogWindow {...props} initial={pages} startsAtEnd={!after} />}</Async>;
}

function Search({ run, path, term, level }: Props & { level?: Level }) {
  const [match, setMatch] = useState<Schemas["LogMatch"]>();
  const paging = usePaging(term);
  const request = { q: term, level, path, cursor: paging.cursor };
  const query = useQuery({
    ...(!run.ended_at && !match && LIVE),
    queryKey: ["run-log-search", run.run_id, request, run.ended_at],
    queryFn: ({ signal }) =>
      unwrap(api.GET("/api/v1/runs/{run_id}/logs/search", { ...forRun(run.run_id, request), signal })),
  });
  if (match)
    return (
      <>
        <div className="run-toolbar">
          <Button small autoFocus icon={ArrowLeft} onClick={() => setMatch(undefined)}>
            Back to matches
          </Button>
        </div>
        <Log run={run} path={path} term={term} after={match.cursor} />
      </>
    );
  return (
    <Async query={query}>
      {({ items, next_cursor, warnings }) => (
        <>
          {warnings.map((warning) => (
            <Notice key={warning} tone="warning">
              {warning}
            </Notice>
          ))}
          <section className="log scroll" aria-label="Matches">
            {items.map((item, index) => (
              <button
                key={index}
                type="button"
                className="log-match"
                title="Show in context"
                onClick={() => setMatch(item)}
              >
                <Line line={item.line} text={item.line.text} marker="" path={path} term={term} linked={false} />
              </button>
            ))}
            {!items.length && (
              <Empty icon={SearchX} title={next_cursor ? "No matches on this page" : "No matching lines"} />
            )}
          </section>
          <Pager paging={paging} next={next_cursor} />
        </>
      )}
    </Async>
  );
}

/** The log of a run, or of the steps under `path`. */
export function LogsView({ run, path = "" }: { run: Run; path?: string }) {
  const [text, setText] = useState("");
  const settled = useDebounced(text);
  const term = text && settled;
  const [level, setLevel] = useState<Level>();
  const [jump, setJump] = useState<{ count: number; after?: string }>({ count: 0 });
  const [wrap, setWrap] = useState(() => localStorage.getItem(WRAP_SETTING) !== "false");
  function jumpTo(after?: string) {
    setText("");
    setLevel(undefined);
    setJump({ count: jump.count + 1, after });
  }
  function toggleWrap() {
    localStorage.setItem(WRAP_SETTING, String(!wrap));
    setWrap(!wrap);
  }
  return (
    <div className="run-pane" data-wrap={wrap}>
      <div className="run-toolbar row wrap">
        <SearchInput label="Search the whole log" value={text} onChange={setText} />
        <select
          className="log-level"
          aria-label="Level"
          value={level ?? ""}
          onChange={(event) => setLevel((event.target.value as Level) || undefined)}
        >
          <option value="">All levels</option>
          {Object.entries(LEVELS).map(([name, label]) => (
            <option key={name} value={name}>
              {label}
            </option>
          ))}
        </select>
        <Button
          small
          variant="ghost"
          icon={WrapText}
          aria-label="Wrap lines"
          aria-pressed={wrap}
          onClick={toggleWrap}
        />
        <Button
          small
          variant="ghost"
          icon={ArrowUpToLine}
          aria-label="Jump to the start"
          onClick={() => jumpTo(START)}
        />
        <Button small variant="ghost" icon={ArrowDownToLine} aria-label="Jump to the end" onClick={() => jumpTo()} />
        <a
          download
          className="button small ghost icon"
          title="Download the log"
          href={resourceUrl(run.run_id, "logs/download", { path })}
        >
          <Download />
        </a>
      </div>
      {term || level ? (
        <Search key={`${level} ${term}`} run={run} path={path} term={term} level={level} />
      ) : (
        <Log key={jump.count} run={run} path={path} term="" after={jump.after} />
      )}
    </div>
  );
}
