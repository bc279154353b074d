"""The peak private memory and the duration of `graft recover`, with a small backlog and with a large one.

    python -m tests.bench.bench_recovery --small 2000 --large 200000

Three members found a cluster and stop. Queued `once` tasks are then written straight into copies of one member's store.
Private memory is the highest sample of `RssAnon`. Exits with 1 if the large backlog needs over twice as much.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import trio

from tests.bench.bench_backlog import private_mib
from tests.chaos.fleet import open_fleet
from tests.support.engines import flow, task
from tests.support.stored_backlogs import add_backlog

MAX_RATIO = 2.0
SAMPLE_SECONDS = 0.005


async def found_cluster(base: Path) -> None:
    async with open_fleet(base, "abc", plaintext=True) as fleet:
        await fleet.all_live()
        for member in "abc":
            await fleet.shut_down(member)


def measure(survivor: Path, count: int) -> float:
    """Recover a copy of a member with a backlog, print the figures, and return the peak in MiB."""
    directory = survivor.with_name(f"{count}-runs")
    subprocess.run(["cp", "-a", survivor, directory], check=True)
    started = time.perf_counter()
    add_backlog(directory, flow(task("charge", effect="once")), count)
    filled = time.perf_counter()
    peak = 0.0
    command = [sys.executable, "-m", "graft", "recover", directory, "--yes", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        while process.poll() is None:
            with suppress(OSError, IndexError):  # It has just exited.
                peak = max(peak, private_mib(process.pid))
            time.sleep(SAMPLE_SECONDS)
        assert process.returncode == 0
        assert process.stdout is not None
        assert json.load(process.stdout)["live_runs"] == count
    seconds = time.perf_counter() - filled
    print(f"{count:,} runs (stored in {filled - started:.0f} s): {peak:.0f} MiB private, {seconds:.1f} s", flush=True)
    return peak


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--small", type=int, default=2000, help="the size of the small backlog")
    parser.add_argument("--large", type=int, default=200_000, help="the size of the large backlog")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        trio.run(found_cluster, Path(scratch))
        survivor = Path(scratch, "data", "a")
        small = measure(survivor, options.small)
        large = measure(survivor, options.large)
    print(f"the large backlog needs {large / small:.2f} times the memory; the target is at most {MAX_RATIO:.0f}")
    return int(large > MAX_RATIO * small)


if __name__ == "__main__":
    sys.exit(main())
