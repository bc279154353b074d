"""The command-line options and process pool shared by the Raft, engine and executor sweeps."""

from __future__ import annotations

import argparse
import math
import os
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from itertools import islice
from multiprocessing import get_context

from graft.platform.system import tune_memory

BLOCK = 25  # seeds per task


def make_parser(prog: str, description: str, *, seeds: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=prog, description=description)
    parser.add_argument("--seeds", metavar="A:B", type=seed_range, default=seeds, help="run seeds A to B-1")
    parser.add_argument("--fresh", metavar="N", type=int, help="run N seeds from a random starting point")
    parser.add_argument("--jobs", metavar="N", type=int, default=1, help="number of processes")
    parser.add_argument("--replay", metavar="SEED|PLAN", help="run one seed or saved plan")
    parser.add_argument("--shrink", metavar="SEED|PLAN", help="reduce a failure to a minimal plan")
    parser.add_argument("--quiet", action="store_true", help="hide progress")
    parser.add_argument("--bugs", action="store_true", help="search for the planted bugs and print a table")
    parser.add_argument("--limit", metavar="N", type=int, default=2_000, help="with --bugs: seeds per search")
    return parser


def add_budget_options(parser: argparse.ArgumentParser, budget_help: str = "start no seed after this time") -> None:
    parser.add_argument("--budget", metavar="SECONDS", type=float, default=math.inf, help=budget_help)
    parser.add_argument(
        "--at-least", metavar="PERCENT", type=int, default=0, help="with --budget: seeds that run however long it takes"
    )


def limit_seeds(
    seeds: range, budget_seconds: float, at_least_percent: float, clock: Callable[[], float] = time.monotonic
) -> Iterator[int]:
    """Yield the seeds in order until the budget is spent, but always the first `at_least_percent` of them."""
    deadline = clock() + budget_seconds
    for count, seed in enumerate(seeds):
        if count and count * 100 >= at_least_percent * len(seeds) and clock() >= deadline:
            return
        yield seed


def describe_seeds(seeds: range, count: int) -> str:
    """Name the seeds that ran, which are the first `count`, and any that were left out."""
    end = seeds.start + count
    if count < len(seeds):
        return f"ran seeds {seeds.start}:{end}, out of time for {end}:{seeds.stop}"
    return f"ran seeds {seeds.start}:{end}"


def select_seeds(options: argparse.Namespace) -> range:
    if options.fresh:
        first = int.from_bytes(os.urandom(5), "big")
        return range(first, first + options.fresh)
    return range(*options.seeds)


def seed_range(text: str) -> tuple[int, int]:
    low, high = map(int, text.split(":"))
    return low, high


def open_pool(jobs: int) -> ProcessPoolExecutor:
    return ProcessPoolExecutor(jobs, mp_context=get_context("spawn"), initializer=tune_memory)


def map_blocks[T](run_block: Callable[[list[int]], T], seeds: Iterable[int], jobs: int) -> Iterator[T]:
    """Run blocks of seeds in `jobs` processes, and yield their results in order."""
    remaining = iter(seeds)
    blocks = iter(lambda: list(islice(remaining, BLOCK)), [])
    if jobs == 1:
        tune_memory()
        yield from map(run_block, blocks)
    else:
        with open_pool(jobs) as pool:
            # `pool.map` would take all the seeds at once, before a time budget could end them.
            pending: deque[Future[T]] = deque()
            for block in blocks:
                pending.append(pool.submit(run_block, block))
                if len(pending) == 2 * jobs:
                    yield pending.popleft().result()
            for future in pending:
                yield future.result()
