"""How closely a backlog under a key's rate drains at that rate, measured in the task.

Each row starts an empty server, enqueues the backlog, and then starts one worker. The exit code is 1 if a backlog
misses its rate by more than `TOLERANCE`.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from bisect import bisect_left
from pathlib import Path
from typing import Final

from tests.bench.bench_deployed import open_servers
from tests.support.waiting import pause_sync

TOLERANCE: Final = 0.1

APP: Final = """
import os
import time

import graft

app = graft.App("hooks")


@app.task(concurrency={"key": graft.expression("params.customer"), "rate": os.environ["RATE"]})
def deliver(customer: str) -> None:
    with open("calls", "a") as file:
        print(time.monotonic(), file=file)
"""


def measure(rate: int, seconds: int, members: int, directory: Path) -> list[float]:
    """Drain a backlog, and return the sorted times of its calls."""
    count = rate * seconds
    (directory / "workload.py").write_text(APP)
    calls = directory / "calls"
    calls.touch()
    with open_servers([sys.executable], members, directory, ()) as servers:
        env = os.environ | {"GRAFT_SERVER": servers, "RATE": f"{rate}/s"}
        enqueue = f"import workload\nfor _ in range({count}): workload.deliver.enqueue('acme')"
        subprocess.run([sys.executable, "-c", enqueue], cwd=directory, env=env, check=True)
        command = [sys.executable, "-m", "graft", "worker", "workload:app"]
        with subprocess.Popen(command, cwd=directory, env=env, stderr=subprocess.DEVNULL) as worker:
            try:
                while calls.read_text().count("\n") < count:
                    assert worker.poll() is None, "the worker has exited"
                    pause_sync(0.5)
            finally:
                worker.kill()
    return sorted(map(float, calls.read_text().split()))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rates", default="5,20,100,500", help="starts per second")
    parser.add_argument("--seconds", type=int, default=10, help="how long each backlog should take")
    parser.add_argument("--members", type=int, default=1, choices=(1, 3))
    options = parser.parse_args()
    print(f"{'rate':>8} {'measured':>10} {'share':>7} {'busiest second':>15}")
    shares = []
    for rate in map(int, options.rates.split(",")):
        with tempfile.TemporaryDirectory(prefix="graft-rates-") as directory:
            times = measure(rate, options.seconds, options.members, Path(directory))
        measured = (len(times) - 1) / (times[-1] - times[0])
        busiest = max(bisect_left(times, time + 1) - number for number, time in enumerate(times))
        shares.append(measured / rate)
        print(f"{rate:>6}/s {measured:>8.1f}/s {shares[-1]:>7.1%} {busiest:>15}", flush=True)
    return int(any(abs(share - 1) > TOLERANCE for share in shares))


if __name__ == "__main__":
    sys.exit(main())
