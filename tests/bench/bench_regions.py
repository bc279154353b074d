"""The cost of a chain across regions, with real processes, mutual TLS, fsync and delaying relays.

`python -m tests.bench.bench_regions [PART …]` selects from: voters, standby. Times include starting the run and
waiting for its result.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

import trio

from graft.client import Client
from tests.bench.bench_engine import MODULE, chain
from tests.bench.floor import row
from tests.chaos.regions import Regions, open_regions

ROUND_TRIP_SECONDS: Final = 0.08
DISTANT_SECONDS: Final = 0.5
LENGTH: Final = 50


async def step_seconds(client: Client, base: Path, repeats: int = 3) -> float:
    """Return the median time per step of a chain."""
    plan, samples = chain(LENGTH), []
    async with client:
        for _ in range(repeats):
            started_at = time.perf_counter()
            run = await client.wait(await client.start(plan, base=base))
            samples.append((time.perf_counter() - started_at) / LENGTH)
            assert run.status == "succeeded", run
    return statistics.median(samples)


def report(label: str, seconds: float, baseline: float, aim: str) -> None:
    row(label, f"{seconds * 1000:.1f} ms/step", f"{baseline * 1000:.1f} ms", seconds / baseline, aim)


async def voters(base: Path) -> None:
    """Measure five voters in three regions, where every quorum needs one round trip between regions."""
    layout = {"east": "ab", "west": "cd", "north": "e"}
    async with open_regions(base, layout, round_trip_seconds=ROUND_TRIP_SECONDS) as regions:
        for leader in "ae":
            async with regions.fleet.client() as client:
                await client.transfer(leader)
            for region in layout:
                seconds = await step_seconds(await regions.client_in(region), base)
                assert await regions.fleet.leader() == leader, "an election disturbed the measurement"
                report(f"leader in {regions.region_of[leader]}, client in {region}", seconds, ROUND_TRIP_SECONDS, "1.5")
        for region in layout:
            await first_response(regions, region)
        regions.stall("east")
        await first_response(regions, "west", ", east stalled")


async def first_response(regions: Regions, region: str, remark: str = "") -> None:
    async with await regions.client_in(region) as client:
        started_at = time.perf_counter()
        member = (await client.status()).member
        milliseconds = (time.perf_counter() - started_at) * 1000
    row(f"first response in {region}{remark}", f"{milliseconds:.0f} ms from {regions.region_of[member]}")


async def standby(base: Path) -> None:
    """Compare three voters in one region before and after a standby joins from another."""
    layout = {"east": "abc", "west": "d"}
    async with open_regions(base, layout, standby="west", round_trip_seconds=DISTANT_SECONDS, start=False) as regions:

        async def measure() -> float:
            return await step_seconds(regions.fleet.client(await regions.fleet.leader()), base, repeats=21)

        regions.start("east")
        await regions.fleet.all_live()
        baseline = await measure()
        regions.start("west")
        await regions.wait_joined()
        report(f"standby {DISTANT_SECONDS * 1000:.0f} ms away", await measure(), baseline, "as without it")
        regions.stall("west")
        report("standby stalled", await measure(), baseline, "as without it")


PARTS: Final = {"voters": voters, "standby": standby}


def main(names: list[str]) -> None:
    for name in names or PARTS:
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "benchsteps.py").write_text(MODULE)
            trio.run(PARTS[name], Path(directory))


if __name__ == "__main__":
    main(sys.argv[1:])
