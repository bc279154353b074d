import { ScrollText } from "lucide-react";
import { useLayoutEffect, useMemo, useRef, useState } from "react";
import { Button, Empty, Notice, toast } from "../../components";
import { formatBytes } from "../../lib/format";
import { resourceUrl, type Run } from "../resources";
import { useEventStream } from "../useEventStream";
import { Line } from "./Line";
import { append, type LogPage, type Position, prepend, readPage } from "./pages";
import { toRows } from "./rows";

interface Props {
  run: Run;
  path: string;
  term: string;
  initial: LogPage[];
  startsAtEnd: boolean;
}

const isAtEnd = (element: Element) => element.scrollHeight - element.scrollTop - element.clientHeight < 8;

/** A scrollable part of a log. It follows new output while it is scrolled to the end. */
export function LogWindow({ run, path, term, initial, startsAtEnd }: Props) {
  const [pages, setPages] = useState(initial);
  const [following, setFollowing] = useState(startsAtEnd);
  const [busy, setBusy] = useState(false);
  const scroller = useRef<HTMLDivElement>(null);
  const anchor = useRef<{ element: Element; top: number }>(null);
  const { before } = pages[0]!;
  const { after, has_more, size } = pages.at(-1)!;

  useEventStream<LogPage>({
    key: following && `${run.generation} ${run.status}`,
    url: () => resourceUrl(run.run_id, "logs/stream", { path, after }),
    event: "lines",
    onData: (page) => setPages((current) => append(current, page)),
  });

  useLayoutEffect(() => {
    const element = scroller.current!;
    if (anchor.current) element.scrollTop += anchor.current.element.getBoundingClientRect().top - anchor.current.top;
    else if (following) element.scrollTop = element.scrollHeight;
    anchor.current = null;
    if (!pages.at(-1)!.has_more && !busy && isAtEnd(element)) setFollowing(true);
  }, [pages, following, busy]);

  async function load(position: Position) {
    setFollowing(false);
    setBusy(true);
    try {
      const page = await readPage(run.run_id, path, position);
      const element = [...(scroller.current?.querySelectorAll(".log-page") ?? [])].at(position.before ? 0 : -1);
      if (element) anchor.current = { element, top: element.getBoundingClientRect().top };
      setPages((position.before ? prepend : append)(pages, page));
    } catch (error) {
      toast((error as Error).message, "danger");
    }
    setBusy(false);
  }

  const filled = useMemo(() => pages.filter((page) => page.lines.length), [pages]);
  const rows = useMemo(() => toRows(filled), [filled]);
  return (
    <>
      {[...new Set(pages.flatMap((page) => page.warnings))].map((warning) => (
        <Notice key={warning} tone="warning">
          {warning}
        </Notice>
      ))}
      <div
        ref={scroller}
        className="log scroll"
        role="log"
        aria-live="off"
        aria-label={`Log of ${path || "the run"}`}
        tabIndex={0}
        onScroll={(event) => setFollowing(!busy && isAtEnd(event.currentTarget) && (following || !has_more))}
      >
        {before && (
          <Button small disabled={busy} onClick={() => load({ before })}>
            Load earlier lines
          </Button>
        )}
        {filled.map((page, number) => (
          <div key={page.after} className="log-page">
            {rows[number]!.map((row, index) => (
              <Line key={index} {...row} path={path} term={term} />
            ))}
          </div>
        ))}
        {!filled.length && (
          <Empty icon={ScrollText} title={run.ended_at ? "No output" : "No output yet"}>
            Anything that steps print or log appears here.
          </Empty>
        )}
        {has_more && !following && (
          <Button small disabled={busy} onClick={() => load({ after })}>
            Load later lines
          </Button>
        )}
      </div>
      <div className="run-pager row muted small">
        <span className="grow">
          {!run.ended_at && (following ? "Following new output" : "Scroll to the end to follow new output")}
        </span>
        {formatBytes(size)}
      </div>
    </>
  );
}
