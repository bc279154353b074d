import { ArrowUpCircle, Ban, Pause, Play, Radio, Repeat, RotateCw } from "lucide-react";
import { useState } from "react";
import { useCanWrite } from "../../api/session";
import { Button } from "../../components";
import { StartDialog } from "../../flows/StartDialog";
import { signalNames } from "../exchanges/names";
import { SendRequest } from "../exchanges/SendRequest";
import type { Run } from "../resources";
import { CancelDialog, PauseDialog, ResumeDialog } from "./ControlDialogs";
import { RetryDialog } from "./RetryDialog";
import { SignalDialog } from "./SignalDialog";
import { UpgradeDialog, useCanUpgrade } from "./UpgradeDialog";

/** The dialogs outlive their buttons, so that a user sees the error if the run changed in the meantime. */
export function RunActions({ run }: { run: Run }) {
  const [open, setOpen] = useState<Run["operations"][number] | "signal" | "again">();
  const canUpgrade = useCanUpgrade(run);
  if (!useCanWrite()) return null;
  const can = new Set(run.operations);
  // Resuming does not continue a parked run, and the actions that do also resume it.
  const canResume = can.has("resume") && !(run.is_parked && run.status === "waiting");
  const dialog = { runId: run.run_id, onClose: () => setOpen(undefined) };
  return (
    <>
      <SendRequest run={run} />
      {!run.ended_at && signalNames(run).length > 0 && (
        <Button icon={Radio} onClick={() => setOpen("signal")}>
          Send signal
        </Button>
      )}
      {can.has("pause") && (
        <Button icon={Pause} onClick={() => setOpen("pause")}>
          Pause
        </Button>
      )}
      {can.has("cancel") && (
        <Button icon={Ban} onClick={() => setOpen("cancel")}>
          Cancel
        </Button>
      )}
      {(canResume || can.has("unpause")) && (
        <Button variant={run.waiting ? undefined : "primary"} icon={Play} onClick={() => setOpen("resume")}>
          Resume
        </Button>
      )}
      {!!run.ended_at && run.current_version !== null && (
        <Button icon={Repeat} onClick={() => setOpen("again")}>
          Run again
        </Button>
      )}
      {can.has("retry") && !(run.is_parked && run.app) && (
        <Button variant={run.is_parked ? undefined : "primary"} icon={RotateCw} onClick={() => setOpen("retry")}>
          Retry
        </Button>
      )}
      {canUpgrade && (
        <Button variant={run.is_parked ? "primary" : undefined} icon={ArrowUpCircle} onClick={() => setOpen("upgrade")}>
          Upgrade
        </Button>
      )}
      {open === "upgrade" && <UpgradeDialog run={run} onClose={dialog.onClose} />}
      {open === "signal" && <SignalDialog {...dialog} signals={signalNames(run)} />}
      {open === "pause" && <PauseDialog {...dialog} />}
      {open === "cancel" && <CancelDialog {...dialog} />}
      {open === "resume" && <ResumeDialog {...dialog} isInterrupted={can.has("resume")} />}
      {open === "again" && <StartDialog name={run.name} like={run.run_id} onClose={dialog.onClose} />}
      {open === "retry" && <RetryDialog {...dialog} />}
    </>
  );
}
