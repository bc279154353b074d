"""Total wall time of `graft run` for a map of 3,000 functions that return 100 bytes each.

    python -m tests.bench.bench_map [--beside DIRECTORY] [--rounds N]

DIRECTORY is another checkout, as for `bench_steps`. Machine speed varies, so the processes are interleaved and the
median per-round ratio is reported.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from operator import truediv
from pathlib import Path

from tests.bench.bench_engine import MODULE
from tests.bench.bench_steps import FAN_LENGTH, ROOT, fan_flow
from tests.bench.floor import row

RUN = ("-m", "graft", "run", "flow.toml")
TRIO = ("-c", "import trio")


def seconds(tree: Path, arguments: tuple[str, ...]) -> float:
    """Time a Python process that uses the Graft in `tree`, in a fresh directory."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "benchsteps.py").write_text(MODULE)
        Path(directory, "flow.toml").write_text(f'graft = 1\nname = "bench"\n{fan_flow(FAN_LENGTH)}')
        environment = os.environ | {"PYTHONPATH": f"{tree}{os.pathsep}{tree / 'dsl'}"}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        started = time.perf_counter()
        subprocess.run([sys.executable, *arguments], cwd=directory, env=environment, check=True, capture_output=True)
        return time.perf_counter() - started


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--beside", type=Path)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    parts = [(ROOT, RUN), (ROOT, TRIO), *([(options.beside.resolve(), RUN)] if options.beside else [])]
    _, *rounds = ([seconds(*part) for part in parts] for _ in range(options.rounds + 1))  # the first is a warm-up
    ours, floor, *others = zip(*rounds, strict=True)
    rate, baseline = (
        f"{FAN_LENGTH / statistics.median(ours):.0f} steps/s",
        f"{statistics.median(floor):.3f} s, import trio",
    )
    ratio = statistics.median(map(truediv, ours, floor, strict=False))
    row(f"graft run, a map of {FAN_LENGTH}, all included", rate, baseline, ratio, "5,000 in memory")
    for theirs in others:
        rate, ratio = (
            f"{FAN_LENGTH / statistics.median(theirs):.0f}",
            statistics.median(map(truediv, theirs, ours, strict=False)),
        )
        print(f"    {ratio:.2f} times the speed of {options.beside}, {rate} steps/s")


if __name__ == "__main__":
    main()
