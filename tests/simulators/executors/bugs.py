"""Planted tracker bugs, each of which the simulation must find."""

from __future__ import annotations

from typing import Final

from tests.simulators.executors.world import run_seed
from tests.simulators.raft.bugbank.mutation import Bug, edit, planted, synthetic


def _bug(name: str, title: str, target: str, old: str, new: str) -> Bug:
    return synthetic(name, title, edit(f"executors.tracking.{target}", old, new))


BUGS: Final = (
    _bug("absent", "an unlisted job counts as finished", "core:TrackerCore._absent_status", '"unknown"', '"finished"'),
    _bug("outage", "an outage fails the job", "core:TrackerCore._failed", '"unknown"', '"finished"'),
    _bug(
        "duplicate",
        "a duplicate's exit ends the job",
        "core:TrackedJob.is_runner_dead",
        " and not self.has_duplicate",
        "",
    ),
    _bug(
        "unfenced",
        "the claim is read but not taken",
        "driver:Ledger._claim",
        "self.store.claim, name, _encode(verdict))",
        "self.store.get, name) or _encode(verdict)",
    ),
    _bug(
        "stale-read",
        "a missing outcome is believed",
        "driver:Ledger.inspect",
        "await self.call(store.claim, outcome_name(self.owner, key), _encode(request.if_claimed))",
        "_encode(request.if_claimed)",
    ),
    _bug("overlap", "an adopted job's claim is removed", "driver:Ledger.remove", "request.retained_claims", "()"),
    _bug(
        "lost-submit",
        "a lost submission is not repeated",
        "core:TrackerCore._inspected",
        "self._to_submit[tracked.key] = tracked.job",
        "pass",
    ),
    _bug(
        "orphan",
        "orphans are sought only in the store",
        "driver:Tracker.remove_orphans",
        "await self._executor.reattach(self._ledger.owner)",
        "()",
    ),
)


def find_bug(bug: Bug, limit: int) -> tuple[int, str]:
    """Return the number of seeds that it took to find a bug and the violation, or (0, "")."""
    with planted(bug):
        for seed in range(limit):
            if violation := run_seed(seed).violation:
                return seed + 1, violation
    return 0, ""
