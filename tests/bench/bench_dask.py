"""Throughput of a map of 100 ms tasks on Dask, through Graft and with plain `client.map`.

    python -m tests.bench.bench_dask [--tasks N] [--workers N] [--threads N] [--rounds N]

Both use the same running cluster. Graft's time is that of the whole `graft run` command, including its start-up and
that of the job runners. The baseline's is only `map` and `gather` on a connected client.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from distributed import Client

from tests.bench.floor import row
from tests.executors.dask.servers import dask_cluster

MODULE = """
import time

def work(number):
    time.sleep(0.1)
    return number
"""
FLOW = """
outputs.total = "${ sum(work.out) }"
[nodes.work]
for_each = "${ range(TASKS) }"
python = "benchsteps:work"
with.number = "${ item }"
"""


def graft_seconds(address: str, tasks: int) -> float:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "benchsteps.py").write_text(MODULE)
        Path(directory, "flow.toml").write_text(FLOW.replace("TASKS", str(tasks)))
        command = [sys.executable, "-m", "graft", "run", "flow.toml", "--executor", address.replace("tcp:", "dask:")]
        started = time.perf_counter()
        result = subprocess.run(command, cwd=directory, capture_output=True, text=True)
        assert json.loads(result.stdout or "{}") == {"total": sum(range(tasks))}, result.stderr
        return time.perf_counter() - started


def plain_seconds(address: str, tasks: int) -> float:
    namespace = {}
    exec(MODULE, namespace)
    with Client(address) as client:
        started = time.perf_counter()
        assert client.gather(client.map(namespace["work"], range(tasks), pure=False)) == list(range(tasks))
        return time.perf_counter() - started


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in {"tasks": 1000, "workers": 2, "threads": 1, "rounds": 1}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, dask_cluster(Path(directory)) as cluster:
        cluster.start_scheduler()
        for _ in range(options.workers):
            cluster.start_worker(threads=options.threads)
        rounds = [
            [options.tasks / seconds(cluster.address, options.tasks) for seconds in (plain_seconds, graft_seconds)]
            for _ in range(options.rounds)
        ]
    plain, ours = map(statistics.median, zip(*rounds, strict=True))
    title = f"{options.tasks} tasks, {options.workers} workers × {options.threads} threads"
    row(title, f"{ours:.1f} tasks/s", f"{plain:.1f} tasks/s, client.map", ours / plain, "at least 0.8")


if __name__ == "__main__":
    main()
