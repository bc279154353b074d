"""The record of what callers, tasks and operators have seen, and the promises that it must satisfy.

It reads no state of a worker or the engine. Its only sources are the tasks themselves, the public API, and the
member's messages on the wire.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Mapping
from itertools import pairwise
from typing import Any

from attrs import Factory, define

from tests.promises.virtual_time import now

DELIVERY_HEARTBEATS = 3  # A worker with this many round trips has had the time to deliver a result.
FINISHED = ("value", "unstorable")  # the endings of a function that has done all of its work
ENDED = ("succeeded", "failed", "cancelled", "timed_out")


class Violation(AssertionError):
    """A broken promise."""

    def __init__(self, kind: str, message: str) -> None:
        super().__init__(f"{kind}: {message}")
        self.kind = kind


@define(eq=False)
class WorkerLife:
    """One process of the app."""

    ledger: Ledger
    name: str
    queues: tuple[str, ...] = ()  # empty if it serves all
    gives_up_at: float = math.inf  # when it was killed, or its drain and the grace period of its threads end
    is_gone: bool = False
    heard_at: list[float] = Factory(list)  # the times at which it sent the heartbeats that were echoed
    refusals: list[tuple[str, float]] = Factory(list)  # the runs whose reclaims the engine has refused, and when

    def begin(self, run_id: str, *, timeout_seconds: float = math.inf, is_once: bool = False) -> Execution:
        executions = self.ledger.executions[run_id]
        execution = Execution(self, f"{run_id}#{len(executions) + 1}", now(), timeout_seconds, is_once)
        if not self.is_gone:
            executions.append(execution)
            self.ledger.note(f"{execution.receipt} begins on {self.name}")
        return execution

    def check(self, run_id: str) -> str | bool:
        """Answer the `check` of a `once` task truthfully."""
        receipt = self.ledger.effect_of(run_id)
        self.ledger.note(f"the check of {run_id} on {self.name} finds {receipt}")
        if receipt is None:
            self.ledger.negative_checks[run_id].append(now())
        return receipt or False


@define(eq=False)
class Execution:
    """One call of a task's function. It takes effect when it finishes."""

    worker: WorkerLife
    receipt: str  # its unique result
    began_at: float
    timeout_seconds: float
    is_once: bool
    ending: str = ""  # one of `FINISHED`, "error" or "stopped"; empty if it is running or was killed
    ended_at: float = math.inf

    def end(self, ending: str) -> None:
        if not self.worker.is_gone:
            self.ending = ending
            self.ended_at = now()
            self.worker.ledger.note(f"{self.receipt} ends: {ending}")


@define
class AcknowledgedStart:
    """A start and its response."""

    run_id: str
    created: bool | None = True
    options: Mapping[str, Any] = Factory(dict)
    sent_at: float = 0.0


@define
class Ledger:
    history: list[str] = Factory(list)
    starts: list[AcknowledgedStart] = Factory(list)
    batched_ids: set[str] = Factory(set)  # the ids that `enqueue_many` has sent, with or without a response
    executions: dict[str, list[Execution]] = Factory(lambda: defaultdict(list))  # by run, like the next three
    negative_checks: dict[str, list[float]] = Factory(lambda: defaultdict(list))
    requested_reruns: dict[str, list[float]] = Factory(lambda: defaultdict(list))  # by an operator
    cancellations: dict[str, list[float]] = Factory(lambda: defaultdict(list))
    recipients: dict[str, list[int]] = Factory(dict)  # by the run of a campaign, like the next two
    letters: dict[str, dict[str, int]] = Factory(lambda: defaultdict(dict))  # the recipient of each run that has begun
    last_handles: dict[str, list[str]] = Factory(dict)  # the run ids that its last complete attempt has got

    def note(self, text: str) -> None:
        self.history.append(f"{now():8.2f}  {text}")

    def effect_of(self, run_id: str) -> str | None:
        """Return the receipt of a run's first execution that has taken effect."""
        return next((execution.receipt for execution in self.executions[run_id] if execution.ending in FINISHED), None)

    def with_successors(self, run_ids: set[str]) -> set[str]:
        """Add the runs that have not begun, and wait for one of these because they share its coalescing key."""
        coalescing = [start for start in self.starts if "coalesce" in start.options]
        keys = {start.options["coalesce"] for start in coalescing if start.run_id in run_ids}
        successors = {start.run_id for start in coalescing if start.options["coalesce"] in keys}
        return run_ids | {run_id for run_id in successors if not self.executions[run_id]}

    def check_starts(self, statuses: Mapping[str, str], results: Mapping[str, Any], listed: set[str]) -> None:
        """Check that no start was dropped, given each run's status and result, and the runs that are in the inbox."""
        for start in self.starts:
            run_id = start.run_id
            if statuses[run_id] not in ENDED and run_id not in listed:
                raise Violation("stranded", f"{run_id} is {statuses[run_id]}, and is not in the inbox")
            creators = [other for other in self.starts if other.run_id == run_id and other.created]
            if start.created is None or len(creators) != 1:
                raise Violation("misreported start", f"{len(creators)} starts say that they have created {run_id}")
            if (
                not start.created
                and not {"alias", "coalesce"} & start.options.keys()
                and start.options["run_id"] != run_id
            ):
                raise Violation("dropped", f"a start with {start.options} has joined {run_id}")
            executions = self.executions[run_id]
            is_served = any(execution.began_at >= start.sent_at for execution in executions)
            if "coalesce" in start.options and not (is_served or run_id in listed or self.cancellations[run_id]):
                raise Violation("dropped", f"{run_id} has not begun since a start joined it at {start.sent_at:.2f}")
            receipts = [execution.receipt for execution in executions if execution.ending in FINISHED]
            if statuses[run_id] == "succeeded" and results[run_id] not in receipts:
                raise Violation("wrong result", f"{run_id} succeeded with {results[run_id]!r}, not one of {receipts}")
            if statuses[run_id] == "cancelled" and not self.cancellations[run_id]:
                raise Violation("dropped", f"{run_id} was cancelled, though no operator asked for that")
            if statuses[run_id] in ("failed", "timed_out") and not (executions or self.cancellations[run_id]):
                raise Violation("dropped", f"{run_id} has failed without ever running")

    def check_queues(self) -> None:
        """Check that each run has executed only on workers of the queue that its creator has chosen."""
        for start in self.starts:
            queue = start.options.get("queue") if start.created else None
            for execution in self.executions[start.run_id] if queue else ():
                if execution.worker.queues and queue not in execution.worker.queues:
                    raise Violation("wrong queue", f"{execution.receipt} of {queue} ran on {execution.worker.name}")

    def check_batches(self) -> None:
        """Check that repeating the rest of a batch has left no run that its caller knows nothing about."""
        letters = {run_id for letters in self.letters.values() for run_id in letters}
        for run_id in sorted(self.batched_ids - {start.run_id for start in self.starts} - letters):
            if self.executions[run_id]:
                raise Violation("duplicate start", f"{run_id} has run, though no call of its batch has it as a handle")

    def check_letters(self) -> None:
        """Check that the attempts of a campaign have neither repeated a letter nor merged two."""
        for campaign, recipients in self.recipients.items():
            sent = Counter(recipient for run_id, recipient in self.letters[campaign].items() if self.effect_of(run_id))
            if surplus := sent - Counter(recipients):
                raise Violation("once repeated", f"{campaign} has sent too many letters to {sorted(surplus)}")
            if (handles := self.last_handles.get(campaign)) and len(set(handles)) != len(recipients):
                raise Violation("dropped", f"{campaign} has got the runs {handles} for {recipients}")

    def check_repeats(self) -> None:
        """Check that each execution that has a predecessor was allowed."""
        for run_id, executions in self.executions.items():
            for earlier, later in pairwise(executions):
                if any(earlier.began_at <= time <= later.began_at for time in self.requested_reruns[run_id]):
                    continue
                if earlier.is_once:
                    if not any(earlier.began_at <= time <= later.began_at for time in self.negative_checks[run_id]):
                        raise Violation("once repeated", f"nothing has allowed {later.receipt} on {later.worker.name}")
                    if earlier.ending in FINISHED:
                        raise Violation("once repeated", f"{earlier.receipt} took effect, yet {later.receipt} ran")
                elif earlier.ending in FINISHED and not _may_be_lost(run_id, earlier):
                    kind = "finished work repeated" if earlier.ending == "value" else "unstorable result retried"
                    raise Violation(
                        kind, f"{earlier.receipt} finished on {earlier.worker.name}, yet {later.receipt} ran"
                    )


def _may_be_lost(run_id: str, execution: Execution) -> bool:
    """Return whether a finished execution has timed out, was refused, or was not on a live worker."""
    worker = execution.worker
    if execution.ended_at - execution.began_at >= execution.timeout_seconds or execution.ended_at >= worker.gives_up_at:
        return True
    if any(refused == run_id and time >= execution.began_at for refused, time in worker.refusals):
        return True
    return worker.is_gone and sum(time > execution.ended_at for time in worker.heard_at) < DELIVERY_HEARTBEATS
