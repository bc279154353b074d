"""Coalescing: starts with the same key share a run for as long as that has not begun.

The promise is that an execution begins after the last start, and that two never overlap. So a start joins only a run
that has had no attempt. Otherwise it creates a successor, which later starts join in turn.

The runs exclude each other with an ordinary concurrency key, whose limit is 1. A run acquires it after its delay and
before its flow's key (`graft.engine.scheduler.admission`), and holds it until it ends. That covers backoffs, parked
steps, manual retries and shelved runs. A run does not end while it has an abandoned thread (`graft.engine.threads`).

The engine cannot compare params, which may be encrypted. It names the run that a start would join, and the proposer
compares them. A successor may have other params. It is created only when the start comes back with its predecessor as
`StartRun.follows`, which stored logs rely on.
"""

from __future__ import annotations

from typing import Final

from graft.engine import suspects
from graft.engine.backlog import rows
from graft.engine.records import Run, coalesce_key
from graft.engine.state import State
from graft.plan import Concurrency
from graft.plan.calls import is_async

JOINS: Final = "a run with the `coalesce` key has not begun"
BEGUN: Final = "a run with the `coalesce` key has begun"

POLICY: Final = Concurrency(limit=1, when_full="queue", max_queue=None)


def check_start(s: State, flow: str, key: str, follows: int = 0) -> tuple[str, int] | None:
    """Return the rejection of a start that must not create a run yet, and the number of the run that is the reason."""
    runs = _unfinished_runs(s, coalesce_key(flow, key)) if key else []
    for run in runs:
        if _may_join(s, run):
            return JOINS, run.no
    if runs and all(run.no != follows for run in runs):
        return BEGUN, runs[0].no
    return None


def _unfinished_runs(s: State, key: str) -> list[Run]:
    """Return the runs that have a key, in memory or shelved, oldest first."""
    numbers = {*s.coalescing.get(key, ()), *map(rows.run_of, s.shelf.index(rows.coalescing(key)))}
    return [run for no in sorted(numbers) if (run := s.unfinished_run(no)) is not None]


def _may_join(s: State, run: Run) -> bool:
    """Return whether all the work of an unfinished run is still to come."""
    # After a forced failover, a check may find that the old primary has done the work.
    if run.has_begun or run.status == "cancelling" or suspects.is_suspect(s, run):
        return False
    if run.status == "queued":
        return True
    # A DAG makes progress without attempts, for example by evaluating a condition.
    root = (s.plans.get(run.plan) or s.shelf.plan(run.plan)).plan.root
    return root.is_task or is_async(root)
