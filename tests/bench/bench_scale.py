"""Scale benchmarks: opening a store with 10,000 live runs, 100,000 pending timers, and a 100,000-item map.

    python -m tests.bench.bench_scale [runs] [timers] [items]

CPU time is used to reduce noise. Each part runs in a separate process to isolate its peak memory. The full set takes
several minutes, so results are printed as they arrive.
"""

from __future__ import annotations

import argparse
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from graft.api.starts import Start
from graft.member.embedded.engine import Embedded, open_embedded
from graft.plan import ForEach, Node
from graft.plan.actions import SleepAction
from graft.platform.system import tune_memory
from tests.bench.bench_engine import MODULE, fan, plan
from tests.bench.floor import row

RUNS, TIMERS, ITEMS, FEW = 10_000, 100_000, 100_000, 1000
IDLE_SECONDS = 15  # covers the clock tick that occurs every 10 s while a timer is pending
NAP = SleepAction(("const", "100h"))


def peak() -> float:
    """Return this process's peak memory in MiB."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


async def item_us(graft: Embedded, base: Path, count: int, repeats: int = 3) -> float:
    """Return the CPU microseconds per item for a map of `count` items."""
    taken = []
    for _ in range(repeats):
        before = time.process_time()
        await graft.wait_end(await graft.start_run(Start(fan(count), {}, base=base)))
        taken.append(time.process_time() - before)
    return min(taken) / count * 1e6


async def idle_share() -> float:
    """Return the CPU utilization of the idle process."""
    before = time.process_time()
    await trio.sleep(IDLE_SECONDS)
    return (time.process_time() - before) / IDLE_SECONDS


async def runs(base: Path) -> None:
    nap = plan("naps", Node("nap", NAP))

    async def start(graft: Embedded, first: int) -> None:
        for number in range(first, first + 100):
            await graft.start_run(Start(nap, {}, base=base, run_id=f"nap-{number}"))

    async with open_embedded(base / "data") as graft, trio.open_nursery() as nursery:
        for first in range(0, RUNS, 100):
            nursery.start_soon(start, graft, first)
    for what in ("and hold them, after a crash", "that are held"):
        before = time.process_time()
        async with open_embedded(base / "data") as graft:
            taken = time.process_time() - before
            assert len(graft.interrupted()) == RUNS
        row(f"open {RUNS:,} live runs {what}", f"{taken:.2f} s", aim="2 s")


async def timers(base: Path) -> None:
    naps = plan("naps", Node("nap", NAP, for_each=ForEach(("call", "range", (("const", TIMERS),), ()))))
    async with open_embedded(base / "data") as graft:
        step, idle = await item_us(graft, base, FEW), await idle_share()
        row("a step, and idle, without timers", f"{step:.0f} us, {idle:.2%}")
        before = time.process_time()
        await graft.start_run(Start(naps, {}, base=base))
        while len(graft.host.engine.state.wakes) < TIMERS:  # noqa: ASYNC110  # there is no event to wait for
            await trio.sleep(1)
        row(f"setting {TIMERS:,} timers", f"{(time.process_time() - before) / TIMERS * 1e6:.0f} us each")
        share = await idle_share()
        row(f"idle beside {TIMERS:,} timers", f"{share:.2%}", f"{idle:.2%}", share / idle, "the same")
        baseline = await item_us(graft, base, FEW)
        row("a step beside them", f"{baseline:.0f} us", f"{step:.0f} us", baseline / step, "the same")


async def items(base: Path) -> None:
    async with open_embedded(base / "data") as graft:
        few = await item_us(graft, base, FEW)
        row(f"an item of {FEW:,}", f"{few:.0f} us")
        many = await item_us(graft, base, ITEMS, repeats=1)
    row(f"an item of {ITEMS:,}, beside one of {FEW:,}", f"{many:.0f} us", f"{few:.0f} us", many / few, "ratio 2")
    row("peak memory", f"{peak():.0f} MiB", aim="400 MiB")


PARTS: dict[str, Callable[[Path], Awaitable[None]]] = {"runs": runs, "timers": timers, "items": items}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"one of {', '.join(PARTS)}; without any: all")
    names = parser.parse_args().parts or list(PARTS)
    if unknown := set(names) - PARTS.keys():
        parser.error(f"no part {', '.join(sorted(unknown))}; there are {', '.join(PARTS)}")
    if len(names) > 1:
        for name in names:
            subprocess.run([sys.executable, "-m", "tests.bench.bench_scale", name], check=True)
        return
    with tempfile.TemporaryDirectory() as directory:
        base = Path(directory)
        (base / "benchsteps.py").write_text(MODULE)
        sys.path.insert(0, directory)
        tune_memory()
        trio.run(PARTS[names[0]], base)


if __name__ == "__main__":
    main()
