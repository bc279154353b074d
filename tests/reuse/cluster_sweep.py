"""A sweep of seeds on one cluster of three members, and its command line."""

from __future__ import annotations

import argparse
import math
import random
import shutil
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import trio

from tests.reuse.__main__ import FRESH_SEEDS
from tests.reuse.spread_cluster import Cluster, open_cluster
from tests.support.forking import enable_forking
from tests.support.steady_clock import SteadyClock
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS


class Mismatch(AssertionError):
    """A run on three members differs from what is expected of it."""


class Sweep:
    """A check of one seed, and the members' settings. The check returns the faults and remedies that it has covered."""

    def __init__(self, check_seed: Callable[[Cluster, int], Awaitable[list[str]]], **settings: object) -> None:
        self._check_seed = check_seed
        self._settings = settings
        self.covered: Counter[str] = Counter()

    def run(self, seeds: Iterable[int], root: Path, budget_seconds: float = math.inf) -> dict[int, str]:
        """Run `seeds` in the empty directory `root`. Return the mismatch of each, or "" if it has passed."""
        root = root.resolve()
        verdicts = {}
        deadline = time.monotonic() + budget_seconds

        async def run_seeds() -> None:
            async with open_cluster(root, **self._settings) as cluster:
                for seed in seeds:
                    verdicts[seed] = await self._run_seed(cluster, seed)
                    if time.monotonic() >= deadline:
                        break

        trio.run(run_seeds, clock=SteadyClock())
        return verdicts

    async def _run_seed(self, cluster: Cluster, seed: int) -> str:
        shutil.rmtree(cluster.root / "seed", ignore_errors=True)
        try:
            with trio.fail_after(5 * DEFAULT_TIMEOUT_SECONDS):
                self.covered.update(await self._check_seed(cluster, seed))
        except Mismatch as mismatch:
            print(f"seed {seed}: {mismatch}", flush=True)
            return str(mismatch)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        return ""

    def main(self, program: str, description: str | None) -> int:
        parser = argparse.ArgumentParser(prog=program, description=description)
        choice = parser.add_mutually_exclusive_group()
        choice.add_argument("--seeds", default="0:40", metavar="A:B", help="the range of seeds (default: 0:40)")
        choice.add_argument("--fresh", action="store_true", help="run from a random seed until the budget ends")
        parser.add_argument("--budget", type=float, default=math.inf, metavar="SECONDS", help="start no later seed")
        options = parser.parse_args()
        seeds = range(*map(int, options.seeds.split(":")))
        if options.fresh:
            first = random.randrange(FRESH_SEEDS, 1000 * FRESH_SEEDS)
            seeds = range(first, first + FRESH_SEEDS)
        started = time.monotonic()
        with ExitStack() as cleanup, tempfile.TemporaryDirectory(prefix="graft-sweep-") as directory:
            enable_forking(SimpleNamespace(add_cleanup=cleanup.callback))
            verdicts = self.run(seeds, Path(directory), options.budget)
        failures = sum(map(bool, verdicts.values()))
        seconds = time.monotonic() - started
        print(f"ran seeds {seeds.start}:{seeds.start + len(verdicts)} in {seconds:.0f} s: {failures} failed")
        print(", ".join(f"{count} {name}" for name, count in self.covered.most_common()))
        return 1 if failures else 0
