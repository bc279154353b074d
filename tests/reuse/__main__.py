"""A sweep of generated pipelines and histories: `python -m tests.reuse --fresh --budget 1200`."""

from __future__ import annotations

import argparse
import math
import random
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

from tests.reuse.oracle import Violation
from tests.reuse.seeds import CHANNELS, WIDE, check_seed
from tests.support.forking import enable_forking

FRESH_SEEDS = 1_000_000


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.reuse", description=__doc__)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--seeds", default="0:40", metavar="A:B", help="the range of seeds (default: 0:40)")
    choice.add_argument("--seed", type=int, help="replay one seed, and print its history if it fails")
    choice.add_argument("--fresh", action="store_true", help="start at a random seed, and run until the budget ends")
    parser.add_argument("--budget", type=float, default=math.inf, metavar="SECONDS", help="start no seed after this")
    parser.add_argument("--compare", action="store_true", help="repeat each history without receipts")
    family = parser.add_mutually_exclusive_group()
    family.add_argument("--wide", action="store_true", help="run only the seeds with wide nodes, which always compare")
    family.add_argument("--channels", action="store_true", help="run only the seeds with effects outside the project")
    options = parser.parse_args()
    if options.seed is not None:
        seeds = range(options.seed, options.seed + 1)
    elif options.fresh:
        first = random.randrange(FRESH_SEEDS, 1000 * FRESH_SEEDS)
        seeds = range(first, first + FRESH_SEEDS)
    else:
        seeds = range(*map(int, options.seeds.split(":")))
    if options.wide or options.channels:
        remainder = WIDE if options.wide else CHANNELS
        seeds = seeds[(remainder - seeds.start) % 16 :: 16]
    with ExitStack() as cleanup:
        enable_forking(SimpleNamespace(add_cleanup=cleanup.callback))
        return sweep(seeds, options.budget, compares=options.compare)


def sweep(seeds: range, budget_seconds: float, *, compares: bool) -> int:
    """Run `seeds` until the budget is spent, and return the exit code."""
    started = time.monotonic()
    verdicts: Counter[str] = Counter()
    for seed in seeds:
        with tempfile.TemporaryDirectory(prefix="graft-reuse-") as directory:
            try:
                check_seed(seed, Path(directory), compares=compares)
            except Violation as violation:
                verdicts[violation.kind] += 1
                notes = violation.__notes__ if len(seeds) == 1 else violation.__notes__[:1]
                print(f"seed {seed}: {violation}", *notes, sep="\n", flush=True)
            else:
                verdicts["passed"] += 1
        if time.monotonic() - started >= budget_seconds:
            break
    summary = ", ".join(f"{count} {verdict}" for verdict, count in verdicts.most_common())
    end = seeds.start + verdicts.total() * seeds.step
    print(f"ran seeds {seeds.start}:{end} in {time.monotonic() - started:.0f} s: {summary}")
    if verdicts["passed"] == verdicts.total():
        return 0
    if len(seeds) > 1:
        print("to see a history: python -m tests.reuse --seed SEED")
    return 1


if __name__ == "__main__":
    sys.exit(main())
