"""Seeds per CPU second of `graft sim` with mocked steps, side by side with a release.

    python -m tests.bench.compare_sim CHECKOUT

Both versions simulate the release's examples at the same time, so that other load affects them equally.
The time includes the search for variants.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
FLOWS: Final = (
    "hello",
    "almanac",
    "orders",
    "sim-gallery/lost-refund.fixed.toml",
    "sim-gallery/billed-early.fixed.toml",
)
PROGRAM: Final = """
import os, sys, time
sys.path.insert(0, os.path.abspath("dsl"))
import graft
from graft.testing import simulate
assert graft.__file__.startswith(os.getcwd()), graft.__file__
flow, seeds = sys.argv[1], int(sys.argv[2])
simulate(flow, seeds=1).play()  # imports everything
before = time.process_time()
simulate(flow, seeds=seeds).play()
print(seeds / (time.process_time() - before))
"""


def seeds_per_second(checkout: Path, flow: Path, seeds: int) -> float:
    return float(subprocess.check_output([sys.executable, "-c", PROGRAM, str(flow), str(seeds)], cwd=checkout))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", type=Path, help="a checkout of the release")
    parser.add_argument("--seeds", type=int, default=500)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    release = options.release.resolve()
    for name in FLOWS:
        flow = release / "examples" / name
        measure = partial(seeds_per_second, flow=flow, seeds=options.seeds)
        with ThreadPoolExecutor(2) as pool:
            rounds = [list(pool.map(measure, (release, ROOT))) for _ in range(options.rounds)]
        before, after = map(statistics.median, zip(*rounds, strict=True))
        print(f"{name:40} release {before:6.1f}/s  now {after:6.1f}/s  ratio {after / before:.2f}", flush=True)


if __name__ == "__main__":
    main()
