import { Check, RotateCw, X } from "lucide-react";
import { useState } from "react";
import type { Schemas } from "../api/client";
import { useCanWrite } from "../api/session";
import { Button, CopyButton } from "../components";
import { RetryDialog } from "../run/actions/RetryDialog";
import { ApproveDialog, RejectDialog, ResolveDialog } from "./ResponseDialogs";

/** The ways to respond to a waiting step. */
export function ResponseButtons({ item, small }: { item: Schemas["InboxItem"]; small?: boolean }) {
  const [open, setOpen] = useState<"approve" | "reject" | "resolve" | "retry">();
  if (!useCanWrite()) return null;
  const opens = (dialog: typeof open) => ({ small, onClick: () => setOpen(dialog) });
  const onClose = () => setOpen(undefined);
  return (
    <div className="inbox-actions row">
      {item.kind === "approval" && (
        <>
          <Button icon={X} {...opens("reject")}>
            Reject
          </Button>
          <Button icon={Check} variant="primary" {...opens("approve")}>
            Approve
          </Button>
        </>
      )}
      {item.kind === "doubt" && (
        <Button variant="primary" {...opens("resolve")}>
          Resolve
        </Button>
      )}
      {item.kind === "parked" && (
        <>
          <Button {...opens("resolve")}>Resolve</Button>
          <Button icon={RotateCw} variant="primary" {...opens("retry")}>
            Retry step
          </Button>
        </>
      )}
      {item.address && (
        <>
          <span className="muted small">Webhook URL</span>
          <CopyButton text={item.address} label="Copy the webhook URL" />
        </>
      )}
      {open === "approve" && <ApproveDialog item={item} onClose={onClose} />}
      {open === "reject" && <RejectDialog item={item} onClose={onClose} />}
      {open === "resolve" && <ResolveDialog item={item} onClose={onClose} />}
      {open === "retry" && <RetryDialog runId={item.run_id} path={item.path} onClose={onClose} />}
    </div>
  );
}
