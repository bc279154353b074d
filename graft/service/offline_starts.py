"""The service's checks of a start that use the engine's code but none of its state, for tests that have no engine."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from graft.engine.driver.state.evaluation import concurrency_key
from graft.engine.driver.state.repeated_starts import compare_params
from graft.plan import Plan
from graft.platform.wall_clock import now_ms


def check_concurrency_key(plan: Plan, run_id: str, params: Mapping[str, Any]) -> None:
    """Raise ExpressionError if the flow's `concurrency` key cannot be evaluated for these params."""
    concurrency_key(plan, run_id, params, now_ms())


def has_same_params(
    stored: bytes, plan: Plan, given: bytes, named: Collection[str], digests: Mapping[str, str], *, is_coalesced: bool
) -> bool:
    """Return whether a start may join a run of the same release. `compare_params` describes the arguments."""
    match = compare_params(stored, plan, given, named, digests)
    return match.in_all if is_coalesced else match.in_passed
