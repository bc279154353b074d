import {
  AlarmClock,
  Ban,
  CalendarClock,
  CircleCheck,
  CircleDashed,
  CircleHelp,
  CirclePause,
  CircleX,
  Clock,
  LoaderCircle,
  type LucideIcon,
  OctagonAlert,
  RotateCw,
  SkipForward,
  TimerOff,
  TriangleAlert,
  Undo2,
} from "lucide-react";
import type { ReactNode } from "react";
import { humanize } from "../lib/format";

export type Tone = "neutral" | "success" | "danger" | "active" | "warning" | "queued";

const LOOKS: Record<string, [Tone, LucideIcon]> = {
  succeeded: ["success", CircleCheck],
  failed: ["danger", CircleX],
  timed_out: ["danger", TimerOff],
  quarantined: ["danger", TriangleAlert],
  parked: ["danger", OctagonAlert],
  running: ["active", LoaderCircle],
  cancelling: ["warning", LoaderCircle],
  finalising: ["active", LoaderCircle],
  concluding: ["active", LoaderCircle],
  undoing: ["warning", Undo2],
  queued: ["queued", CircleDashed],
  waiting: ["warning", Clock],
  paused: ["warning", CirclePause],
  backing_off: ["warning", RotateCw],
  uncertain: ["warning", CircleHelp],
  interrupted: ["warning", TriangleAlert],
  request_rejected: ["warning", Ban],
  request_invalid: ["warning", Ban],
  late: ["warning", AlarmClock],
  scheduled: ["neutral", CalendarClock],
  cancelled: ["neutral", Ban],
  skipped: ["neutral", SkipForward],
};

const lookOf = (status: string): [Tone, LucideIcon] => LOOKS[status] ?? ["neutral", CircleDashed];

/** Return the status to show for a run or a step. The API reports "parked" and "queued" in separate fields. */
export function shownStatus(subject: {
  status: string;
  is_parked?: boolean;
  parks_run?: boolean;
  is_queued?: boolean;
}) {
  if (subject.is_parked || subject.parks_run) return "parked";
  return subject.is_queued && subject.status === "running" ? "queued" : subject.status;
}

/** Return the `data-tone` of a run or step status. */
export const toneOf = (status: string) => lookOf(status)[0];

export function Badge({ tone = "neutral", children }: { tone?: Tone; children: ReactNode }) {
  return (
    <span className="badge" data-tone={tone}>
      {children}
    </span>
  );
}

interface StatusProps {
  status: string;
  /** True for a status that needs no attention, whatever its usual tone. */
  isMuted?: boolean;
}

export function StatusIcon({ status, isMuted = false }: StatusProps) {
  const [tone, Icon] = lookOf(status);
  return (
    <Icon
      role="img"
      aria-label={humanize(status)}
      data-tone={isMuted ? "neutral" : tone}
      className={Icon === LoaderCircle ? "toned spin" : "toned"}
    />
  );
}

export function StatusBadge({ status, isMuted = false }: StatusProps) {
  const [tone, Icon] = lookOf(status);
  return (
    <Badge tone={isMuted ? "neutral" : tone}>
      <Icon className={Icon === LoaderCircle ? "spin" : undefined} />
      {humanize(status)}
    </Badge>
  );
}
