"""The command-line options and process pool shared by the Raft, engine and executor sweeps."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from itertools import islice
from multiprocessing import get_context
from typing import TypeVar

from graft.platform.system import tune_memory

T = TypeVar("T")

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


def map_blocks(run_block: Callable[[list[int]], T], seeds: Iterable[int], jobs: int) -> Iterator[T]:
    """Run blocks of seeds in `jobs` processes, and yield their results in order."""
    remaining = iter(seeds)
    blocks = iter(lambda: list(islice(remaining, BLOCK)), [])
    if jobs == 1:
        tune_memory()
        yield from map(run_block, blocks)
    else:
        with open_pool(jobs) as pool:
            yield from pool.map(run_block, blocks)
