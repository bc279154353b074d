"""The attempts of a host that has died: what they are told, and which of them are quarantined.

A run is named as the cause only if that was observed: it froze the host, or was alone in it. Otherwise the runs that
were in the host are listed. A quarantine then separates them, so that the next crash shows the cause and harms no other
run.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from graft.ids import StepKey
from graft.namespaces import unqualified
from graft.plan import ErrorRecord
from graft.statuses import HOST_LOST, LOST_MEMBER
from graft.utilities.caches import BoundedDict
from graft.utilities.safe_text import shorten
from graft.worker.assignment import Assignment, Outcome
from graft.worker.failures import DETAIL_CHARS, describe_stuck_flow, render_seconds
from graft.worker.heartbeat import describe_missed_heartbeat
from graft.worker.python.exceptions import format_locations

if TYPE_CHECKING:
    from graft.worker.hosts.process import HostedAttempt, HostProcess

QUARANTINE_CRASHES: Final = 2
MAX_SUSPECTS: Final = 10_000
MAX_NAMED_RUNS: Final = 3
KILLED_HINT: Final = "the kernel sends SIGKILL when memory runs out: see its log, or the container's status"


class Suspects:
    """The steps and runs that were in hosts that crashed.

    A step is quarantined after `QUARANTINE_CRASHES` crashes, and all steps of a run once it has caused as many.
    """

    def __init__(self) -> None:
        self._crashes = BoundedDict[StepKey | int, int](limit=MAX_SUSPECTS)  # by step or by run number

    def is_quarantined(self, key: StepKey) -> bool:
        return max(self._crashes.get(key, 0), self._crashes.get(key[0], 0)) >= QUARANTINE_CRASHES

    def add_crash(self, attempts: Sequence[HostedAttempt], culprit: HostedAttempt | None) -> None:
        """Record the attempts that a host lost. `culprit` is the one that froze it, if any."""
        if culprit is not None:
            self._count(culprit.assignment.key[0], QUARANTINE_CRASHES)
            return
        for attempt in attempts:
            self._count(attempt.assignment.key, 1)
        runs = {attempt.assignment.key[0] for attempt in attempts}
        if len(runs) == 1:
            self._count(runs.pop(), 1)

    def _count(self, suspect: StepKey | int, crashes: int) -> None:
        self._crashes[suspect] = self._crashes.pop(suspect, 0) + crashes


def run_ids(attempts: Sequence[HostedAttempt]) -> list[str]:
    """Return the distinct runs of some attempts."""
    return list(dict.fromkeys(attempt.assignment.run_id for attempt in attempts))


def describe_runs(ids: Sequence[str]) -> str:
    """Return a phrase such as "the run a" or "the runs a, b, c and 2 more"."""
    named = ", ".join(ids[:MAX_NAMED_RUNS])
    rest = f" and {len(ids) - MAX_NAMED_RUNS} more" if len(ids) > MAX_NAMED_RUNS else ""
    return f"the run {named}" if len(ids) == 1 else f"the runs {named}{rest}"


def lease_outcome(assignment: Assignment, reason: str) -> Outcome:
    """Return the outcome of an attempt that was lost because the member's lease expired."""
    error = ErrorRecord(LOST_MEMBER, "the worker host running the step terminated", reason, assignment.path)
    return Outcome("lost", error=error)


def outcome_without_host(
    attempt: HostedAttempt, host: HostProcess, runs: Sequence[str], now: float, is_leased: bool
) -> Outcome:
    """Return the outcome of an attempt whose host has died. `runs` are all those that had attempts in it."""
    assignment = attempt.assignment
    reason = host.down_reason or ""
    if attempt.cancelled:
        return Outcome("cancelled")
    if host.freeze is not None and host.freeze.attempt is attempt:
        # The host's user has written these paths, so the member must not read source lines from them.
        stack = format_locations(host.freeze.stack, assignment.base, with_source=False)
        title, detail = describe_stuck_flow(host.freeze.flow.limit_seconds, shorten(stack, DETAIL_CHARS))
        return Outcome("failed", error=ErrorRecord("replay", title, detail, assignment.path, assignment.attempt))
    if attempt.missed_heartbeat:
        title, detail = describe_missed_heartbeat((assignment.node.heartbeat_ms or 0) / 1000, attempt.progress)
        error = ErrorRecord("heartbeat", title, f"{detail}\n{reason}", assignment.path, assignment.attempt)
        return Outcome("timed_out", error=error)
    if attempt.overdue_at <= now:
        title = f"timed out after {render_seconds(assignment.node.timeout_ms or 0)}"
        return Outcome("timed_out", error=ErrorRecord("timeout", title, reason, assignment.path, assignment.attempt))
    if not is_leased:
        return lease_outcome(assignment, reason)
    title = f"{HOST_LOST}{reason}"
    if host.freeze is None:
        others = [unqualified(run_id) for run_id in runs if run_id != assignment.run_id]
        title += f"; it also ran steps of {describe_runs(others)}" if others else "; no other run had a step in it"
    detail = KILLED_HINT if host.was_killed else ""
    return Outcome("lost", error=ErrorRecord(LOST_MEMBER, title, detail, assignment.path))
