"""The worker's side of an attempt, as a state machine without I/O. Its driver is `graft.apps.attempts`.

Three tables describe an attempt, because their subjects change independently: a function can outlast the report of its
timeout, and an outcome can wait for a member. A single table would be their product. Any other transition raises. The
tables in `docs/internals/apps.md` are generated from these.

An attempt is *running* until its code has ended, and *unsettled* until the cluster has committed or refused its
outcome. When a stream ends, its unsettled attempts are reclaimed on the next. Those that came without `Terms`, such as
the functions of flows, are cancelled instead. They count as settled as soon as their outcome is sent.
"""

from __future__ import annotations

from typing import Final, Literal, assert_never

from attrs import define

from graft.plan import ErrorRecord
from graft.plan.apps import NO_WORKER, WORKER_LEFT
from graft.statuses import LOST_MEMBER, SUSPENDED
from graft.worker.assignment import Outcome
from graft.worker.hosts.app_wire import MAX_RETURNED_BYTES

Table = dict[str, dict[str, str]]  # state -> transition -> new state

# The step's code. A `once` attempt is `claiming` until it may start. The worker itself has stopped one that is `fenced`
# or `interrupted`, and the member one that is `cancelled`. Only a fence can be lifted.
CODE: Final[Table] = {
    "received": {"claim": "claiming", "start": "running", "end": "ended"},
    "claiming": {"start": "running", "end": "ended"},
    "running": {
        "download": "downloading",
        "fence": "fenced",
        "interrupt": "interrupted",
        "cancel": "cancelled",
        "end": "ended",
    },
    "downloading": {"start": "running", "interrupt": "interrupted", "cancel": "cancelled", "end": "ended"},
    "fenced": {"fence": "fenced", "lift": "running", "interrupt": "interrupted", "cancel": "cancelled", "end": "ended"},
    "interrupted": {"cancel": "cancelled", "end": "ended"},
    "cancelled": {"end": "ended"},
    "ended": {},
}

# What the worker reports: how the code has ended, or a loss if the worker has given up on the attempt. `revive` reports
# the result of a `once` function after all.
REPORT: Final[Table] = {
    "nothing": {"end": "result", "give_up": "loss"},
    "result": {"give_up": "loss"},
    "loss": {"give_up": "loss", "revive": "result"},
}

# The way of that report to the log. A member waits for the outcome of an attempt that is `attached`.
DELIVERY: Final[Table] = {
    "attached": {"send": "sent", "detach": "detached", "refuse": "refused"},
    "sent": {"settle": "settled", "detach": "detached", "refuse": "refused"},
    "detached": {"reclaim": "reclaiming"},
    "reclaiming": {"resume": "attached", "detach": "detached", "refuse": "refused"},
    "settled": {"revive": "detached"},
    "refused": {},
}

Event = Literal[
    "received",
    "claimed",  # The member has committed the claim.
    "declined",  # The worker is leaving or was frozen, so the code must not start.
    "downloaded",
    "finished",  # The code has ended, with an outcome.
    "given_up",  # A `once` function has outlasted its grace period. The outcome is the loss to report.
    "cancelled",  # by the member
    "drain_expired",
    "left",  # The worker is about to close its last stream.
    "contact_lost",  # This is repeated while no member has responded for `Terms.fence_seconds`.
    "contact_confirmed",
    "sent",  # with the outcome that the stream has carried
    "undeliverable",  # The result never gets through. The outcome replaces it.
    "committed",
    "disconnected",
    "reclaim_sent",
    "postponed",
    "resumed",
    "refused",
]

Effect = Literal[
    "claim",  # -> claimed | cancelled
    "start",  # -> finished
    "download",  # -> downloaded | finished
    "warn_of_fence",
    "fence",  # Ask a thread to stop, and interrupt any other code.
    "lift_fence",
    "interrupt",  # Cancel the code, but keep the result of a function that ends undisturbed.
    "cancel",
    "send_outcome",  # -> sent
    "reclaim",  # -> reclaim_sent
    "remember_end",  # for every new stream
    "remember_result",  # likewise
    "report_end",
]

LEFT: Final = "its worker left"
LOST_CONTACT: Final = "its worker lost contact with the cluster"


@define(eq=False)
class AttemptLifecycle:
    """The state of one attempt. Only `handle` changes it.

    Invariant: `result` is set once `code` is `ended`, and `outcome` unless `report` is `nothing`.
    """

    path: str  # of the step
    is_once: bool
    can_reclaim: bool  # It came with `Terms`.
    code: str = "received"
    report: str = "nothing"
    delivery: str = "attached"
    epoch: int = 0  # the number of requests to reclaim it
    result: Outcome | None = None  # how its code has ended
    outcome: Outcome | None = None  # what is reported

    @property
    def is_running(self) -> bool:
        return self.code != "ended"

    @property
    def is_stopping(self) -> bool:
        """True if its code has been cancelled for good."""
        return self.code in ("interrupted", "cancelled")

    @property
    def is_unsettled(self) -> bool:
        return self.delivery not in ("settled", "refused")

    @property
    def late_value(self) -> bytes | None:
        """The result of a `once` function, if it is a small value, which can be recorded without an attempt."""
        result = self.result
        if not self.is_once or result is None or result.status != "succeeded" or result.value is None:
            return None
        if result.state or result.stored_hashes() or len(result.value) > MAX_RETURNED_BYTES:
            return None
        return result.value

    def lost(self, type: str, title: str) -> Outcome:
        return Outcome("lost", error=ErrorRecord(type, title, "", self.path))

    def unstarted(self) -> Outcome:
        return self.lost(NO_WORKER, "its worker did not start the step")

    def handle(self, event: Event, outcome: Outcome | None = None) -> list[Effect]:
        """Apply an event, and return what the driver has to do. Raises KeyError for an illegal transition."""
        match event:
            case "received" if self.is_once:
                self._move_code("claim")
                return ["claim"]
            case "downloaded" if self.is_stopping:
                return self._end(Outcome("cancelled"))
            case "received" | "claimed" | "downloaded":
                self._move_code("start")
                return ["start"]
            case "declined":
                return self._end(self.unstarted())
            case "finished":
                assert outcome is not None, "the event has no outcome"
                return self._await_input() if outcome.lacks else self._end(outcome)
            case "given_up":
                assert outcome is not None, "the event has no outcome"
                return self._set_outcome("give_up", outcome) if self.report == "nothing" else []
            case "cancelled":
                return self._stop("cancel")
            case "drain_expired":
                return self._stop("interrupt")
            case "left":
                return self._set_outcome("give_up", self._left_behind())
            case "contact_lost":
                return self._fence()
            case "contact_confirmed":
                return self._lift_fence()
            case "sent":
                assert outcome is not None, "the event has no outcome"
                self._move_delivery("send")
                return [] if self.can_reclaim and outcome.status != SUSPENDED else self._settle("settle")
            case "undeliverable":
                assert self.report == "result", "only a result can be too large"
                self.result = outcome
                self.outcome = outcome
                return []
            case "committed":
                return self._settle("settle")
            case "disconnected" if self.can_reclaim:
                self._move_delivery("detach")
                return self._stop("interrupt") if self.code == "claiming" else []
            case "disconnected" | "refused":
                return self._settle("refuse") + self._stop("interrupt")
            case "reclaim_sent":
                self._move_delivery("reclaim")
                self.epoch += 1
                return []
            case "postponed":
                self._move_delivery("detach")
                return []
            case "resumed":
                self._move_delivery("resume")
                return self._lift_fence() if self.report == "nothing" else ["send_outcome"]
            case _:
                assert_never(event)

    def _move_code(self, transition: str) -> None:
        self.code = CODE[self.code][transition]

    def _move_delivery(self, transition: str) -> None:
        self.delivery = DELIVERY[self.delivery][transition]

    # The code

    def _stop(self, transition: Literal["interrupt", "cancel"]) -> list[Effect]:
        if self.code == "claiming":
            return self._end(self.unstarted())
        if transition not in CODE[self.code]:
            return []  # It has ended, or has been stopped already.
        self._move_code(transition)
        return [transition]

    def _fence(self) -> list[Effect]:
        if self.report != "nothing" or self.is_stopping or not self.is_running:
            return []
        effects: list[Effect] = [] if self.code == "fenced" else ["warn_of_fence"]
        if "fence" not in CODE[self.code]:
            return effects + self._stop("interrupt")  # None of its code has run.
        self._move_code("fence")
        return [*effects, "fence"]

    def _lift_fence(self) -> list[Effect]:
        if self.code != "fenced":
            return []
        self._move_code("lift")
        return ["lift_fence"]

    def _await_input(self) -> list[Effect]:
        """Handle an attempt that lacks a stored file. None of its code has run."""
        if self.is_stopping:
            return self._end(Outcome("cancelled"))
        if self.code == "fenced" or self.delivery != "attached":
            return self._end(self.unstarted())
        self._move_code("download")
        return ["download"]

    def _end(self, result: Outcome) -> list[Effect]:
        if result.status == "cancelled" and result.adds is None and self.code != "cancelled":
            # The engine still wants the step. If it is `running`, its fence was lifted too late.
            result = self.lost(WORKER_LEFT, LEFT if self.code == "interrupted" else LOST_CONTACT)
        self._move_code("end")
        self.result = result
        if not self.is_unsettled:
            return self._conclude()
        return self._set_outcome("end", result) if self.report == "nothing" else []

    # The report

    def _left_behind(self) -> Outcome:
        if self.is_once:
            return self.lost(LOST_MEMBER, "its worker left while the step was still running")
        return self.lost(WORKER_LEFT, LEFT)

    def _set_outcome(self, transition: str, outcome: Outcome) -> list[Effect]:
        """Send an outcome, or keep it for the next stream."""
        self.report = REPORT[self.report][transition]
        self.outcome = outcome
        return ["send_outcome"] if self.delivery == "attached" else []

    def _settle(self, transition: Literal["settle", "refuse"]) -> list[Effect]:
        self._move_delivery(transition)
        return [] if self.is_running else self._conclude()

    def _conclude(self) -> list[Effect]:
        """Report the end of a `once` attempt that is neither running nor unsettled."""
        result = self.result
        assert result is not None, "the attempt is still running"
        was_reported = self.report == "result" and self.delivery == "settled"
        # A suspended attempt only asks for more of its journal, and then starts again.
        if not self.is_once or (was_reported and result.status == SUSPENDED):
            return []
        is_verdict = result.status in ("succeeded", "failed")
        has_late_value = self.late_value is not None
        if is_verdict and self.can_reclaim and self.delivery == "settled" and not (was_reported or has_late_value):
            # It was given up, and this outcome needs an attempt to be recorded.
            self._move_delivery("revive")
            self._set_outcome("revive", result)
            return ["reclaim"]
        # After a commit, only a restored store needs to learn of the end.
        is_committed = was_reported and self.can_reclaim
        remember: Effect = "remember_result" if has_late_value and not is_committed else "remember_end"
        return [remember] if was_reported and is_verdict else [remember, "report_end"]
