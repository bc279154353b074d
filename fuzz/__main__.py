"""Run the fuzz targets: `python -m fuzz [NAME …] [--jobs N] [--minutes N]`. Other options are libFuzzer's.

Each has a corpus in `.fuzz/NAME`: the seeds, and what earlier runs found to lead somewhere new. What it prints goes to
`.fuzz/NAME.log`. What breaks it is written beside that, and `python -m fuzz.driver NAME FILE` runs it once more.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from fuzz.seeds import SEEDS, write_seeds

CORPORA = Path(".fuzz")
HEAD = """\
| target | minutes | of the processor | executions | edges | the last new edge after | found |
| --- | ---: | ---: | ---: | ---: | ---: | --- |"""

_PROGRESS = re.compile(r"^#(\d+)\t.* cov: (\d+)", re.MULTILINE)
_EXECUTIONS = re.compile(r"stat::number_of_executed_units: (\d+)")


def run(options: list[str], name: str) -> bool:
    """Fuzz one target, and print its row. Whether it held."""
    corpus, log, began = CORPORA / name, CORPORA / f"{name}.log", time.monotonic()
    write_seeds(name, corpus)
    found = f"-artifact_prefix={CORPORA}/{name}-"
    command = [sys.executable, "-m", "fuzz.driver", name, str(corpus), found, "-print_final_stats=1", *options]
    with log.open("wb") as out:
        child = subprocess.Popen(command, stdout=out, stderr=out)
        _, child.returncode, usage = os.wait4(child.pid, 0)
    minutes = f"{(time.monotonic() - began) / 60:.0f} | {(usage.ru_utime + usage.ru_stime) / 60:.1f}"
    verdict = f"see {log}" if child.returncode else "nothing"
    print(f"| {name} | {minutes} | {figures(log.read_text(errors='replace'))} | {verdict} |", flush=True)
    return not child.returncode


def figures(log: str) -> str:
    """Executions, edges, and after how many executions the last edge was reached: three cells of a row."""
    reached = {int(edges): int(executions) for executions, edges in reversed(_PROGRESS.findall(log))} or {0: 0}
    executions = sum(map(int, _EXECUTIONS.findall(log)))
    return f"{executions:,} | {max(reached):,} | {reached[max(reached)]:,}"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m fuzz", description="Run the fuzz targets.", allow_abbrev=False)
    parser.add_argument("names", metavar="NAME", nargs="*", help=", ".join(SEEDS))
    parser.add_argument("--jobs", metavar="N", type=int, default=1, help="targets at a time")
    parser.add_argument("--minutes", metavar="N", type=float, default=1, help="of processor time, for each target")
    given, options = parser.parse_known_args()
    if unknown := set(given.names) - SEEDS.keys():
        parser.error(f"no such target: {', '.join(sorted(unknown))}")
    print(HEAD)
    with ThreadPoolExecutor(given.jobs) as pool:
        held = list(pool.map(partial(run, [f"--minutes={given.minutes}", *options]), given.names or SEEDS))
    return not all(held)


if __name__ == "__main__":
    sys.exit(main())
