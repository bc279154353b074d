import { Check, RotateCw, X } from "lucide-react";
import { useState } from "react";
import { Link, useLocation } from "react-router";
import type { Schemas } from "../api/client";
import { useSession } from "../api/session";
import { Button, CopyButton } from "../components";
import { DismissRunButton } from "../overview/Dismissal";
import { RetryDialog } from "../run/actions/RetryDialog";
import { ApproveDialog, RejectDialog, ResolveDialog } from "./ResponseDialogs";
import { subjectOf } from "./subject";

/** The ways to respond to a waiting step. The remedies for a parked run are in the header of its page. */
export function ResponseButtons({ item, small }: { item: Schemas["InboxItem"]; small?: boolean }) {
  const [open, setOpen] = useState<"approve" | "reject" | "resolve" | "retry">();
  // A dialog answers the question that it was opened on, although the inbox may have moved on to the next.
  const [seen, setSeen] = useState(item);
  const isOnRunPage = useLocation().pathname.startsWith("/run/");
  const session = useSession().data;
  if (!session?.can_write) return null;
  const mayApprove = !item.by?.length || item.by.some((entry) => session.admitted_as.includes(entry));
  const opens = (dialog: typeof open) => ({
    small,
    onClick() {
      setSeen(item);
      setOpen(dialog);
    },
  });
  const onClose = () => setOpen(undefined);
  return (
    <div className="inbox-actions row">
      {item.kind === "approval" && mayApprove && (
        <>
          <Button icon={X} {...opens("reject")}>
            Reject
          </Button>
          <Button icon={Check} variant="primary" {...opens("approve")}>
            Approve
          </Button>
        </>
      )}
      {(item.kind === "doubt" || (item.kind === "possible_effect" && item.path)) && (
        <Button variant="primary" {...opens("resolve")}>
          Resolve
        </Button>
      )}
      {item.kind === "parked" && item.parks_run && !isOnRunPage && (
        <Link className="button" to={subjectOf(item).url}>
          Open run
        </Link>
      )}
      {item.kind === "exception" && (
        <>
          {item.message_path && (
            <Button icon={X} {...opens("reject")}>
              Reject message
            </Button>
          )}
          <Button icon={RotateCw} variant="primary" {...opens("retry")}>
            Retry
          </Button>
        </>
      )}
      {item.kind === "parked" && !item.parks_run && (
        <>
          <Button {...opens("resolve")}>Resolve</Button>
          <Button icon={RotateCw} variant="primary" {...opens("retry")}>
            Retry step
          </Button>
        </>
      )}
      {item.is_notice && <DismissRunButton runId={item.run_id} digest={item.problems_digest} />}
      {item.address && (
        <>
          <span className="muted small">Webhook URL</span>
          <CopyButton text={item.address} label="Copy the webhook URL" />
        </>
      )}
      {open === "approve" && <ApproveDialog item={seen} onClose={onClose} />}
      {open === "reject" && <RejectDialog item={seen} onClose={onClose} />}
      {open === "resolve" && <ResolveDialog item={seen} onClose={onClose} />}
      {open === "retry" && <RetryDialog runId={seen.run_id} path={seen.path} since={seen.since} onClose={onClose} />}
    </div>
  );
}
