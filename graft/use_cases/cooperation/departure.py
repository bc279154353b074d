"""The runs that are left unfinished when the command or program that owns a data directory exits.

It stays for the run that it was asked to follow, but not for the runs that this has started: one may loop forever.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Final

import trio

from graft.engine.commands import PauseRun
from graft.engine.records import Run
from graft.formatting import join_names
from graft.ids import HOOK_MARK
from graft.member.embedded.engine import Embedded
from graft.namespaces import unqualified
from graft.plan.apps import split_app_base
from graft.statuses import FINAL, INTERRUPTED
from graft.use_cases.cooperation.related_runs import describe_unfinished

POLL_SECONDS: Final = 0.05
NOTICE_SECONDS: Final = 0.5  # before reporting the wait
SETTLE_SECONDS: Final = 30.0  # before stopping a cleanup or a `once` step after all
MIN_PRUNED: Final = 1000  # families


class Departure:
    """The runs that belong to this process without being followed by it.

    A *family* is a run from an outside start together with its descendants, and has the number of that run.
    """

    def __init__(self, engine: Embedded) -> None:
        self._engine = engine
        self._state = engine.host.engine.state
        # For each family, whether the command has addressed its first run, and so reports on that by itself.
        self._families: dict[int, bool] = {}
        self._prune_at = MIN_PRUNED

    def add(self, run: Run, *, is_addressed: bool) -> None:
        """Record that this process has started or continued a run."""
        family = run.origin or run.no
        self._families[family] = self._families.get(family, False) or (is_addressed and not run.origin)
        if len(self._families) > self._prune_at:
            self._families = {
                family: value
                for family, value in self._families.items()
                if family in self._state.runs or self._state.count_descendants(family)
            }
            self._prune_at = 2 * len(self._families) + MIN_PRUNED

    def runs(self) -> list[Run]:
        """Return the unfinished ones, oldest first. Those of apps do not depend on any owner."""
        runs = []
        for family, is_addressed in self._families.items():
            numbers = [*([] if is_addressed else [family]), *self._state.descendants.get(family, ())]
            runs += [run for number in numbers if (run := self._state.runs.get(number)) and self._is_own(run)]
        return sorted(runs, key=lambda run: run.no)

    def _is_own(self, run: Run) -> bool:
        if run.status in FINAL or split_app_base(run.base):
            return False
        environments = self._engine.environments
        if environments is None or environments.own is None:
            return True
        caller = environments.caller_of(run.id)
        return caller is None or caller.pid == environments.own.pid

    async def settle(self, notify: Callable[[str], None]) -> None:
        """Interrupt the runs, but first let cancellations finish, and the steps that would become uncertain."""
        host = self._engine.host
        notice_at = trio.current_time() + NOTICE_SECONDS
        with trio.move_on_after(SETTLE_SECONDS):
            while True:
                runs = self.runs()
                for run in runs:
                    if not run.paused and run.status != "cancelling":
                        host.submitter.submit(PauseRun(run.no, INTERRUPTED, 0, **host.stamp()))
                busy = [unqualified(run.id) for run in runs if self._needs_time(run)]
                # A run that has just finished may be about to get a successor, which belongs to its family.
                has_handover = any(hold.is_passing for hold in self._state.alias_holds.values())
                if not (busy or has_handover):
                    return
                if busy and trio.current_time() > notice_at:
                    notice_at = math.inf
                    notify(f"waiting for the cleanup or the `once` steps of {join_names(busy)} (Ctrl-C to skip)")
                await trio.sleep(POLL_SECONDS)

    def _needs_time(self, run: Run) -> bool:
        if run.status == "cancelling":
            return not run.paused and self._engine.summary(run.id).waiting is None
        # Until the pause is applied, such a step may yet start.
        steps = self._state.steps_of_run(run.no)
        return not run.paused or any(step.member and self._state.node_of(step).effect == "once" for step in steps)

    def describe(self, flags: str | None) -> Iterator[str]:
        """Describe the runs, and how to continue them. `flags` select the data directory, and are None without one."""
        roots: dict[int, Run] = {}
        by_root = defaultdict[str, list[str]](list)
        for run in self.runs():
            by_root[unqualified(self._first_ancestor(run, roots).id)].append(unqualified(run.id))
        for root, run_ids in by_root.items():
            started = [run_id for run_id in run_ids if run_id != root]
            subject = describe_unfinished(root, started) if started else f"run {root} is unfinished"
            if flags is None:
                yield f"{subject}; nothing of an ephemeral run can be resumed"
            else:
                yield f"{subject}; continue with `graft resume {root}{flags}`"

    def _first_ancestor(self, run: Run, roots: dict[int, Run]) -> Run:
        """Return the earliest run from which the starters lead to `run`. `roots` caches the results."""
        chain = []
        while run.no not in roots:
            chain.append(run.no)
            starter = self._engine.host.view.run_by_id(run.starter.partition(HOOK_MARK)[0]) if run.starter else None
            if starter is None or starter.no >= run.no:
                roots[run.no] = run
            else:
                run = starter
        roots.update(dict.fromkeys(chain, roots[run.no]))
        return roots[run.no]
