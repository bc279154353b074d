import { useState } from "react";
import { describeProblem } from "../../api/client";
import { Button, Code, Notice, type Tone } from "../../components";
import { formatCount, plural } from "../../lib/format";
import { countHandled, type Progress, repeatProgress, staleRunIds } from "./matching";

/** Runs that were not retried for the same kind of reason. They are one text, since there may be thousands. */
function NotRetried({ tone, reason, lines }: { tone: Tone; reason: string; lines: string[] }) {
  if (!lines.length) return null;
  return (
    <div className="retry-omitted field">
      <Notice tone={tone}>
        <strong>{plural(lines.length, "run")}</strong> {reason}
      </Notice>
      <Code>{lines.join("\n")}</Code>
    </div>
  );
}

/** The button stays busy until the current request has finished. */
function StopButton({ stop }: { stop: () => void }) {
  const [isStopping, setStopping] = useState(false);
  function onClick() {
    setStopping(true);
    stop();
  }
  return (
    <Button busy={isStopping} onClick={onClick}>
      Stop
    </Button>
  );
}

interface Props {
  progress: Progress;
  isRunning: boolean;
  error: Error | null;
  run: (progress: Progress) => void;
  stop: () => void;
  onChoose: () => void;
  onClose: () => void;
}

/** The progress of a retry of many runs, which accounts for every run that the user confirmed. */
export function RetryReport({ progress, isRunning, error, run, stop, onChoose, onClose }: Props) {
  const { retried, failed, skipped, leftToStarter, cursor } = progress;
  const isComplete = cursor === null;
  // A run that failed while the others were being counted may be retried too.
  const total = Math.max(progress.total, countHandled(progress));
  const remaining = total - countHandled(progress);
  const blocked = failed.filter((failure) => failure.is_blocked);
  const refused = failed.filter((failure) => !failure.is_blocked);
  const hasStale = staleRunIds(progress).length > 0;
  return (
    <>
      <div className="field">
        <strong role="status">
          Retried {formatCount(retried)} of {plural(total, "run")}
        </strong>
        <progress aria-label="Progress" max={total} value={isComplete ? total : total - remaining} />
        <p className="muted small">
          {isRunning ? "Keep this dialog open until it has finished." : "A retried run may still fail again."}
        </p>
      </div>
      {error && <Notice tone="danger">{`${error.message}\nThe last request may have retried more runs.`}</Notice>}
      {!isRunning && !isComplete && (
        <Notice tone="warning">Stopped with {plural(remaining, "run")} left. Continuing retries no run twice.</Notice>
      )}
      <NotRetried
        tone="danger"
        reason="could not be retried."
        lines={refused.map(({ run_id, error }) => `${run_id}: ${describeProblem(error)}`)}
      />
      <NotRetried
        tone="warning"
        reason="not retried, because a schedule or flow limits how many run at once. Try again when others have finished."
        lines={blocked.map((failure) => failure.run_id)}
      />
      <NotRetried
        tone="neutral"
        reason="skipped: a child is retried only by a retry of its failed parent."
        lines={leftToStarter}
      />
      <NotRetried tone="neutral" reason="skipped after changing meanwhile." lines={skipped} />
      {isComplete && remaining > 0 && (
        <Notice>
          <strong>{plural(remaining, "run")}</strong> no longer matched. A parent, another user or a request whose
          response was lost may have retried them.
        </Notice>
      )}
      <div className="dialog-footer row">
        {isRunning ? <StopButton stop={stop} /> : <Button onClick={onClose}>Done</Button>}
        {!isRunning && !isComplete && (
          <Button variant="primary" onClick={() => run(progress)}>
            Continue
          </Button>
        )}
        {!isRunning && isComplete && failed.length > 0 && (
          <Button variant={hasStale ? undefined : "primary"} onClick={() => run(repeatProgress(progress))}>
            Try the rest again
          </Button>
        )}
        {!isRunning && isComplete && hasStale && (
          <Button variant="primary" onClick={onChoose}>
            Review stale steps
          </Button>
        )}
      </div>
    </>
  );
}
