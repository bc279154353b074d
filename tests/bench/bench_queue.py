"""Scheduling cost with 10,000 steps in 200 queues that share 20 pools.

Each finished attempt frees a slot and a pool share, and the same log entry starts the next step. Scheduling never
blocks, so CPU time is measured.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from heapq import heapify, heappushpop
from typing import Any

from graft.engine import dispatch
from graft.engine.state import State
from graft.plan import Block, DeclaredPool, Plan
from tests.support.engines import EngineHarness, task

POOLS, NODES, STEPS = 20, 200, 10_000
DECISIONS = 500


def waiting(flows: int, limit: int, slots: int = 40) -> EngineHarness:
    """Return an engine where `STEPS` steps compete for slots, or for the 80 pool shares if those are scarcer."""
    driven = EngineHarness(slots=(("*", slots),), check=False)
    driven.register(labels=tuple((f"l{i}", "") for i in range(limit)))
    pools = POOLS // flows
    for flow in range(flows):
        nodes = tuple(
            task(f"t{i}", runs_on=((f"l{i % limit}", "*"),), uses=((f"p{i // limit % pools}", 1),))
            for i in range(NODES // flows)
        )
        declared = tuple(DeclaredPool(f"p{i}", 4) for i in range(pools))
        plan = Plan(f"f{flow}", (Block("flow", f"f{flow}", nodes, resources=declared),))
        for run in range(STEPS // NODES):
            driven.start(plan, f"{flow}-{run}")
    return driven


def measured(dispatch: Callable[[State], None], spent: list[float]) -> Callable[[State], None]:
    def timed(s: State) -> None:
        started = time.process_time()
        dispatch(s)
        spent.append(time.process_time() - started)

    return timed


def floor_us() -> float:
    """Return the baseline: one heap push and pop."""
    heap = [(number * 7919 % STEPS, (1, 0, number)) for number in range(STEPS)]
    heapify(heap)
    started = time.process_time()
    for number in range(STEPS):
        heappushpop(heap, (STEPS + number, (1, 0, number)))
    return (time.process_time() - started) / STEPS * 1e6


def main() -> None:
    print(f"floor: a heap of {STEPS:,} steps, one out and one in: {floor_us():.1f} us")
    patched: Any = dispatch
    real_dispatch = dispatch.dispatch
    for flows, limit, slots in ((1, 10, 40), (10, 10, 40), (1, 200, 40), (1, 10, 400)):
        driven, spent = waiting(flows, limit, slots), list[float]()
        queue = driven.engine.state.queue
        what = (
            f"{len(queue):,} steps of {flows} flows in {len(list(queue.lines()))} lines, {limit} places, {slots} slots"
        )
        patched.dispatch = measured(real_dispatch, spent)
        for _ in range(DECISIONS):
            driven.settle(min(driven.attempts))
        patched.dispatch = real_dispatch
        spent.sort()
        print(f"{what}: median {spent[DECISIONS // 2] * 1e6:.0f} us, p90 {spent[DECISIONS * 9 // 10] * 1e6:.0f} us")


if __name__ == "__main__":
    main()
