import { Ban, RotateCw } from "lucide-react";
import { useState } from "react";
import { useCanWrite } from "../../api/session";
import { Button } from "../../components";
import { ResponseButtons } from "../../inbox/ResponseButtons";
import { useRunInbox } from "../Attention";
import type { Run, Step } from "../resources";
import { CancelDialog } from "./ControlDialogs";
import { RetryDialog } from "./RetryDialog";

export function StepActions({ run, step }: { run: Run; step: Step }) {
  const [open, setOpen] = useState<"rerun" | "cancel">();
  const item = useRunInbox(run).find(({ path }) => path === step.path);
  if (!useCanWrite()) return null;
  const dialog = { runId: run.run_id, path: step.path, onClose: () => setOpen(undefined) };
  return (
    <>
      {!!run.ended_at && step.role !== "undo" && (
        <Button small icon={RotateCw} onClick={() => setOpen("rerun")}>
          Rerun from here
        </Button>
      )}
      {!run.ended_at && !step.ended_at && (
        <Button small icon={Ban} onClick={() => setOpen("cancel")}>
          Cancel step
        </Button>
      )}
      {item && <ResponseButtons key={item.since} small item={item} />}
      {open === "rerun" && <RetryDialog {...dialog} rerun />}
      {open === "cancel" && <CancelDialog {...dialog} />}
    </>
  );
}
