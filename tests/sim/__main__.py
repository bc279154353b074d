"""`python -m tests.sim`: search for the planted bugs in the full tier, and print the table.

::

    python -m tests.sim --jobs 2                 all of them, at most 1,000 seeds each; exit code 1 if one is not found
    python -m tests.sim --only 13,22 --from 5000
"""

from __future__ import annotations

import argparse
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from multiprocessing import get_context

from tests.sim.bug_search import hunt_members
from tests.simulators.raft.bugbank.full_tier import HUNTS

LIMIT = 1_000


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description="Hunt planted bugs on whole members.")
    parser.add_argument("--only", metavar="NAMES", help="these alone, by comma")
    parser.add_argument("--from", dest="first", metavar="SEED", type=int, default=0, help="the first seed")
    parser.add_argument("--limit", metavar="N", type=int, default=LIMIT, help="seeds for each")
    parser.add_argument("--jobs", metavar="N", type=int, default=1, help="processes")
    options = parser.parse_args()
    names = options.only.split(",") if options.only else [hunt.bug.name for hunt in HUNTS]
    hunts = [hunt for hunt in HUNTS if hunt.bug.name in names]
    print("| bug | | what breaks | seeds | seen as |\n| --- | --- | --- | ---: | --- |", flush=True)
    search, is_complete = partial(hunt_members, first=options.first, limit=options.limit), True
    with ExitStack() as stack:
        spread = map if options.jobs == 1 else stack.enter_context(_pool(options.jobs)).map
        for hunt, result in zip(hunts, spread(search, hunts), strict=True):
            is_complete &= bool(result.seeds)
            breaks = ", ".join(hunt.faults) or "everything"
            seeds = result.seeds or f"> {options.limit}"
            print(f"| {hunt.bug.name} | {hunt.bug.title} | {breaks} | {seeds} | {result.seen} |", flush=True)
    return 0 if is_complete else 1


def _pool(jobs: int) -> ProcessPoolExecutor:
    return ProcessPoolExecutor(jobs, get_context("spawn"))


if __name__ == "__main__":
    sys.exit(main())
