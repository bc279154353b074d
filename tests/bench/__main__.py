"""Benchmark runner (`python -m tests.bench [NAME …]`). Each benchmark runs in a fresh process.

Data is synced to disk under TMPDIR. Set `TMPDIR=/dev/shm` to exclude that cost.
"""

from __future__ import annotations

import subprocess
import sys
from operator import sub
from pathlib import Path

HERE = Path(__file__).parent
STOLEN = 7  # the last column of /proc/stat that is not part of another one; see proc(5)


def processor_ticks() -> list[int]:
    """Return the system's CPU tick counters, or an empty list if unavailable.

    Steal time delays every wake-up in a VM. A few percent can double the duration of a chain.
    """
    try:
        return [int(ticks) for ticks in Path("/proc/stat").read_text().split()[1 : STOLEN + 2]]
    except OSError:
        return []


def main(names: list[str]) -> int:
    available = sorted(file.stem.removeprefix("bench_") for file in HERE.glob("bench_*.py"))
    if unknown := set(names) - set(available):
        print(f"no benchmark {', '.join(sorted(unknown))}; there are {', '.join(available)}", file=sys.stderr)
        return 2
    for name in names or available:
        print(f"\n== {name}", flush=True)
        before = processor_ticks()
        code = subprocess.run([sys.executable, "-m", f"tests.bench.bench_{name}"], cwd=HERE.parent.parent).returncode
        if code:
            return code
        if before:
            ticks = list(map(sub, processor_ticks(), before, strict=False))
            print(f"the host of this machine took {ticks[STOLEN] / sum(ticks):.1%} of its processors", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
