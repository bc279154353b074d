import { useLayoutEffect, useRef, useState } from "react";
import type { Schemas } from "../../api/client";
import { Empty, Message, Notice } from "../../components";
import { StepLink } from "../parts";
import { resourceUrl, type Run } from "../resources";
import { useEventStream } from "../useEventStream";
import "./exchanges.css";
import { EMPTY_TRANSCRIPT, MAX_ITEMS, withItems } from "./transcript";

const BATCH_MS = 50;
const FOLLOW_MARGIN_PX = 24;
const MISSING = {
  expired: "The start of the stream has expired, after the flow restarted.",
  omitted: "This is only the end of the stream. `graft stream` prints all of it.",
};

function useTranscript(run: Run) {
  const [transcript, setTranscript] = useState(EMPTY_TRANSCRIPT);
  const batch = useRef<Schemas["StreamItem"][]>([]);
  function flush() {
    const items = batch.current.splice(0);
    setTranscript((previous) => withItems(previous, items));
  }
  useEventStream<Schemas["StreamItem"]>({
    key: `${run.run_id} ${run.generation}`, // A retry continues a stream that has ended.
    url: () => resourceUrl(run.run_id, "chunks", { after: String(transcript.offset), last: String(MAX_ITEMS) }),
    event: "chunk reset",
    onData(item) {
      if (batch.current.push(item) === 1) setTimeout(flush, BATCH_MS);
    },
  });
  return transcript;
}

function Stream({ run }: { run: Run }) {
  const { texts, missing } = useTranscript(run);
  const pane = useRef<HTMLDivElement>(null);
  const isFollowing = useRef(true);
  useLayoutEffect(() => {
    if (isFollowing.current) pane.current?.scrollTo({ top: pane.current.scrollHeight });
  }, [texts]);
  return (
    <>
      {missing && (
        <Notice>
          <Message text={MISSING[missing]} />
        </Notice>
      )}
      <div
        ref={pane}
        className="scroll"
        tabIndex={0}
        onScroll={({ currentTarget: { scrollHeight, scrollTop, clientHeight } }) => {
          isFollowing.current = scrollHeight - scrollTop - clientHeight < FOLLOW_MARGIN_PX;
        }}
      >
        {!texts.size && (
          <Empty title="Nothing in the stream">
            <Message text="Chunks that steps send with `ctx.emit` appear here as they arrive." />
          </Empty>
        )}
        <ul className="exchange-list" aria-label="Stream">
          {[...texts].map(([step, text]) => (
            <li key={step}>
              <div className="muted small">
                <StepLink path={step} />
              </div>
              <p className="payload">{text}</p>
            </li>
          ))}
        </ul>
      </div>
    </>
  );
}

/** The live stream of a run. It follows new chunks until the user scrolls up. */
export const StreamView = ({ run }: { run: Run }) => <Stream key={run.run_id} run={run} />;
