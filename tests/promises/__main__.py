"""A sweep of generated histories of an app: `python -m tests.promises --fresh --budget 1200`."""

from __future__ import annotations

import argparse
import math
import random
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from tests.promises.ledger import Violation
from tests.promises.seeds import check_seed

FRESH_SEEDS = 1_000_000


def main(command: str, check: Callable[[int, Path], object]) -> int:
    parser = argparse.ArgumentParser(prog=command, description="Run a sweep of generated histories.")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--seeds", default="0:100", metavar="A:B", help="the range of seeds (default: 0:100)")
    choice.add_argument("--seed", type=int, help="replay one seed, and print its history if it fails")
    choice.add_argument("--fresh", action="store_true", help="start at a random seed, and run until the budget ends")
    parser.add_argument("--budget", type=float, default=math.inf, metavar="SECONDS", help="start no seed after this")
    options = parser.parse_args()
    if options.seed is not None:
        seeds = range(options.seed, options.seed + 1)
    elif options.fresh:
        first = random.randrange(FRESH_SEEDS, 1000 * FRESH_SEEDS)
        seeds = range(first, first + FRESH_SEEDS)
    else:
        seeds = range(*map(int, options.seeds.split(":")))
    return sweep(command, check, seeds, options.budget)


def sweep(command: str, check: Callable[[int, Path], object], seeds: range, budget_seconds: float) -> int:
    """Run `seeds` until the budget is spent, and return the exit code."""
    started = time.monotonic()
    verdicts: Counter[str] = Counter()
    for seed in seeds:
        with tempfile.TemporaryDirectory(prefix="graft-promises-") as directory:
            try:
                check(seed, Path(directory))
            except Exception as error:
                is_violation = isinstance(error, Violation)
                verdicts[error.kind if is_violation else "crashed"] += 1
                print(f"seed {seed}: {error if is_violation else repr(error)}", flush=True)
                if len(seeds) == 1:
                    traceback.print_exception(error, file=sys.stdout)
            else:
                verdicts["passed"] += 1
        if time.monotonic() - started >= budget_seconds:
            break
    summary = ", ".join(f"{count} {verdict}" for verdict, count in verdicts.most_common())
    print(f"ran seeds {seeds.start}:{seeds.start + verdicts.total()} in {time.monotonic() - started:.0f} s: {summary}")
    if verdicts["passed"] == verdicts.total():
        return 0
    if len(seeds) > 1:
        print(f"to see a history: {command} --seed SEED")
    return 1


if __name__ == "__main__":
    sys.exit(main("python -m tests.promises", check_seed))
