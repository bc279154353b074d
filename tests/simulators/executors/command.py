"""The command line of the executor simulator, `python -m tests.simulators --executors`."""

from __future__ import annotations

from collections import Counter
from typing import Final

from tests.simulators.executors.bugs import BUGS, find_bug
from tests.simulators.executors.conditions import RATES
from tests.simulators.executors.world import SeedResult, draw_faults, run_seed
from tests.simulators.sweeps import BLOCK, make_parser, map_blocks, select_seeds

PROGRAM: Final = "python -m tests.simulators --executors"
MIN_SEEDS_FOR_COVERAGE: Final = 200


def main(args: list[str]) -> int:
    parser = make_parser(PROGRAM, "Simulate jobs on an unreliable engine.", seeds="0:500")
    options = parser.parse_args(args)
    if options.bugs:
        return _bugs(options.limit)
    if plan := options.replay or options.shrink:
        seed, colon, names = plan.partition(":")
        faults = names.split(",") if names else []
        if not seed.isdecimal() or not RATES.keys() >= set(faults):
            parser.error(f"expected SEED or SEED:FAULT,FAULT with faults from: {', '.join(RATES)}")
        return _replay(int(seed), faults if colon else draw_faults(int(seed)), shrink=bool(options.shrink))
    return _sweep(select_seeds(options), options.jobs, quiet=options.quiet)


def run_seeds(seeds: list[int]) -> list[SeedResult]:
    return [run_seed(seed) for seed in seeds]


def _sweep(seeds: range, jobs: int, *, quiet: bool) -> int:
    print(f"executors, seeds {seeds.start}:{seeds.stop}", flush=True)
    fired, verdicts, done, failures = Counter[str](), Counter[str](), 0, 0
    for block in map_blocks(run_seeds, seeds, jobs):
        for result in block:
            done, fired, verdicts = done + 1, fired + result.fired, verdicts + result.verdicts
            if result.violation:
                failures += 1
                print(f"seed {result.seed}: {result.violation}\n  {PROGRAM} --shrink {result.seed}", flush=True)
        if not quiet and done % 1_000 < BLOCK:
            print(f"  {done} of {len(seeds)}, {failures} failed", flush=True)
    print("verdicts:", ", ".join(f"{count:,} {kind}" for kind, count in verdicts.most_common()))
    print(f"{done:,} seeds, {fired.total():,} faults, {failures} failed")
    missing = sorted(RATES.keys() - fired.keys()) if done >= MIN_SEEDS_FOR_COVERAGE else []
    if missing:
        print(f"not covered: {', '.join(missing)}")
    return 1 if failures or missing else 0


def _replay(seed: int, faults: list[str], *, shrink: bool) -> int:
    result = run_seed(seed, faults)
    for fault in faults if shrink and result.violation else ():
        fewer = [other for other in faults if other != fault]
        if (smaller := run_seed(seed, fewer)).violation:
            faults, result = fewer, smaller
    for record in result.trace:
        print(*record)
    print(result.violation or "all invariants held")
    print(f"{PROGRAM} --replay {seed}:{','.join(faults)}")
    return 1 if result.violation else 0


def _bugs(limit: int) -> int:
    print("| bug | | seeds | detected by |\n| --- | --- | ---: | --- |", flush=True)
    is_complete = True
    for bug in BUGS:
        seeds, violation = find_bug(bug, limit)
        is_complete &= bool(seeds)
        print(f"| {bug.name} | {bug.title} | {seeds or f'> {limit}'} | {violation.partition(':')[0]} |", flush=True)
    return 0 if is_complete else 1
