"""Seed sweep over the examples and the fixed gallery flows.

    python -m tests.sim.sweep --jobs 2                        50,000 core and 5,000 full seeds per flow (takes hours)
    python -m tests.sim.sweep --fresh --core 200 --full 10    fresh random seeds
    python -m tests.sim.sweep examples/hello                  only this flow

Half of the seeds use three members and half use five. Gallery flows get a tenth as many seeds. Findings are printed
with a replay command, and the exit code is 1. `--budget` applies to each batch, so that a slow flow takes no seeds from
the others.
"""

from __future__ import annotations

import argparse
import math
import os
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import Final

from attrs import frozen

from graft.sim.flow.sweep import run_seeds
from graft.sim.tiers import CORE, FULL
from graft.testing.simulation import TestedFlow
from tests.sim.bug_search import with_checks
from tests.simulators.flows.engine_checks import checking_engines
from tests.simulators.sweeps import add_budget_options, describe_seeds, limit_seeds

EXAMPLES: Final = Path("examples")
GALLERY: Final = EXAMPLES / "sim-gallery"
PART: Final = 10  # gallery flows get 1/PART of an example's seeds


@frozen
class Share:
    """A batch of seeds for one flow."""

    flow: str
    tier: str
    members: int
    seeds: range

    def play(self, budget_seconds: float = math.inf, at_least_percent: int = 0) -> tuple[int, str]:
        """Return the number of seeds that held, and the first finding with its trace or an empty string."""
        tested = with_checks(TestedFlow.of(self.flow, self.members, (), self.tier))
        seeds = limit_seeds(self.seeds, budget_seconds, at_least_percent, time.process_time)
        held = 0
        with checking_engines():
            for result in run_seeds(tested.simulator, seeds, 1):
                if result.findings:
                    reproduced = tested.simulator.reproduce(result.trial, result.findings[0])
                    return held, str(tested.failure(*reproduced, explore=False))
                held += 1
        return held, ""


def example_flows() -> list[str]:
    return [str(path.parent) for path in sorted(EXAMPLES.glob("*/flow.toml"))]


def shares(flows: Sequence[str], first: int, core: int, full: int) -> Iterator[Share]:
    for flow in flows:
        part = PART if GALLERY in Path(flow).parents else 1
        for tier, seeds in ((CORE, core // part), (FULL, full // part)):
            middle, end = first + seeds // 2, first + seeds
            yield from (
                Share(flow, tier, members, some)
                for members, some in ((3, range(first, middle)), (5, range(middle, end)))
                if some
            )


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.sweep", description="Simulate the examples.")
    parser.add_argument("flows", metavar="FLOW", nargs="*", help="these alone")
    parser.add_argument("--core", metavar="N", type=int, default=50_000, help="seeds on the cores of the members")
    parser.add_argument("--full", metavar="N", type=int, default=5_000, help="seeds on the members as they are")
    parser.add_argument("--fresh", action="store_true", help="seeds that nobody has tried")
    parser.add_argument("--jobs", metavar="N", type=int, default=1, help="processes")
    add_budget_options(parser, "CPU time for each batch of seeds")
    options = parser.parse_args()
    flows = options.flows or [*example_flows(), *map(str, sorted(GALLERY.glob("*.fixed.toml")))]
    first = int.from_bytes(os.urandom(5), "big") if options.fresh else 0
    work = list(shares(flows, first, options.core, options.full))
    play = partial(Share.play, budget_seconds=options.budget, at_least_percent=options.at_least)
    started = time.monotonic()
    total = 0
    failed = 0
    with ProcessPoolExecutor(options.jobs, get_context("spawn")) as pool:
        for share, (held, problem) in zip(work, pool.map(play, work), strict=True):
            total += held + bool(problem)
            failed += bool(problem)
            verdict = f"seed {share.seeds[held]} failed\n{problem}\n" if problem else describe_seeds(share.seeds, held)
            print(f"{share.flow}, {share.members} members, {share.tier}: {verdict}", flush=True)
    planned = sum(len(share.seeds) for share in work)
    seconds = time.monotonic() - started
    print(f"{total:,} of {planned:,} seeds from {first} on, of {len(flows)} flows, in {seconds:.0f} s: {failed} found")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
