"""The parallelism at which a backfill's runs do not reject or cancel each other under their flow's `concurrency`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from graft.engine.driver.state.evaluation import concurrency_key
from graft.plan import Plan
from graft.plan.pools import NO_LIMIT


def max_runs_per_key(plan: Plan) -> int | None:
    """Return the limit of a concurrency key, unless any number of further runs can wait for it."""
    policy = plan.root.concurrency
    if policy is None or (policy.when_full == "queue" and policy.max_queue is None):
        return None
    return None if policy.limit == NO_LIMIT else policy.limit


def limit_parallel(plan: Plan, runs: Iterable[tuple[str, Mapping[str, Any]]], parallel: int, now: int) -> int:
    """Lower `parallel` if the runs, each given by its id and params, would overfill a key. Raises ExpressionError."""
    limit = max_runs_per_key(plan)
    if limit is None or parallel <= limit:
        return parallel
    keys = Counter(concurrency_key(plan, run_id, params, now) for run_id, params in runs)
    return limit if max(keys.values(), default=0) > limit else parallel
