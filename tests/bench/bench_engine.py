"""End-to-end throughput and latency of the embedded engine, with real fsync."""

from __future__ import annotations

import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import trio

from graft.api.starts import Start
from graft.member.embedded.engine import Embedded, open_embedded
from graft.plan import Block, ForEach, Node, Plan
from graft.plan.actions import PythonAction
from graft.platform.system import tune_memory
from tests.bench.floor import row, sync_seconds, trio_task_seconds

PAYLOAD = 100  # bytes that each step returns
MODULE = f"""
async def nothing():
    return "x" * {PAYLOAD}

async def padded(x):
    return str(x).ljust({PAYLOAD})
"""
WIDTH, LENGTH, RUNS, REPEATS = 1000, 100, 200, 5
ROUND_SECONDS = 1.0


def step(name: str, *needs: str, for_each: ForEach | None = None) -> Node:
    if for_each is None:
        return Node(name, PythonAction("benchsteps:nothing"), tuple(sorted(needs)))
    action = PythonAction("benchsteps:padded", ("dict", (("const", "x"), ("var", "item"))))
    return Node(name, action, needs, for_each=for_each)


def plan(name: str, *nodes: Node) -> Plan:
    return Plan(name, (Block("flow", name, nodes),))


def chain(length: int) -> Plan:
    return plan(f"chain{length}", *(step(f"n{i}", *([f"n{i - 1}"] if i else [])) for i in range(length)))


def fan(width: int) -> Plan:
    return plan("fan", step("each", for_each=ForEach(("call", "range", (("const", width),), ()))))


FAN, SMALL = fan(WIDTH), chain(5)


async def once(graft: Embedded, what: Plan, base: Path) -> float:
    """Return the seconds from the start of a run to its durable completion."""
    started = time.perf_counter()
    run_id = await graft.start_run(Start(what, {}, base=base))
    await graft.wait_end(run_id)
    taken = time.perf_counter() - started
    assert graft.status(run_id) == "succeeded"
    return taken


async def many(graft: Embedded, base: Path) -> float:
    started = time.perf_counter()
    async with trio.open_nursery() as nursery:
        for _ in range(RUNS):
            nursery.start_soon(once, graft, SMALL, base)
    return time.perf_counter() - started


async def sustained(work: Callable[[], Awaitable[float]]) -> float:
    """Return the median over rounds that are long enough to include the periodic state writes."""
    means = []
    for _ in range(REPEATS):
        taken: list[float] = []
        while sum(taken) < ROUND_SECONDS:
            taken.append(await work())
        means.append(statistics.mean(taken))
    return statistics.median(means)


async def measure(sync: float, spawn: float) -> None:
    with tempfile.TemporaryDirectory() as directory:
        base = Path(directory)
        (base / "benchsteps.py").write_text(MODULE)
        sys.path.insert(0, directory)
        print(f"floor: one fdatasync {sync * 1000:.2f} ms, Trio task {spawn * 1e6:.1f} us")
        async with open_embedded(base / "data") as graft:
            await once(graft, SMALL, base)  # warm-up
            fan = await sustained(partial(once, graft, FAN, base))
            row(
                f"fan-out of {WIDTH}",
                f"{WIDTH / fan:.0f} steps/s",
                f"{1 / spawn:.0f} tasks/s",
                1 / spawn / (WIDTH / fan),
                "10,000 steps/s",
            )
            link = await sustained(partial(once, graft, chain(LENGTH), base)) / LENGTH
            aim = sync * 1000 + 0.6
            row(
                f"chain of {LENGTH}",
                f"{link * 1000:.2f} ms/step",
                f"{sync * 1000:.2f} ms",
                link / sync,
                f"{aim:.2f} ms",
            )
            both = await sustained(partial(many, graft, base))
            row(
                f"{RUNS} runs of 5 steps",
                f"{RUNS * 5 / both:.0f} steps/s",
                f"{1 / spawn:.0f} tasks/s",
                both / (RUNS * 5) / spawn,
                "6,000 steps/s",
            )


def main() -> None:
    tune_memory()  # like every command that runs steps
    trio.run(measure, sync_seconds(), trio_task_seconds())


if __name__ == "__main__":
    main()
