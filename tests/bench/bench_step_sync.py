"""The cost of syncing the files of steps: `python -m tests.bench step_sync`.

`graft run` of this tree and of release 0.7.0 take turns with 500 shell steps that each write a small file. The figure
is the median ratio of their wall times, whose target is at most 1.15. The disk under TMPDIR must be otherwise idle.
"""

import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.compatibility.releases import V0_7_0, check_out

ROUNDS = int(os.environ.get("ROUNDS", "7"))
STEP = 'for_each = "${ range(500) }", run = "echo $ITEM > $ITEM.txt", env.ITEM = "${ str(item) }"'
FLOWS = {
    "one at a time": f"nodes.work = {{ {STEP}, max_parallel = 1 }}",
    "in parallel": f"nodes.work = {{ {STEP} }}",
}


def cpu_seconds():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(program, flow, scratch):
    """Return the wall time and the CPU time of one run in a new directory."""
    directory = Path(tempfile.mkdtemp(dir=scratch))
    (directory / "flow.toml").write_text(flow)
    os.sync()  # A run must not pay for what the previous one has left unsynced.
    cpu_before = cpu_seconds()
    started = time.perf_counter()
    subprocess.run([*program, "run", "flow.toml", "-q"], cwd=directory, check=True, capture_output=True)
    return time.perf_counter() - started, cpu_seconds() - cpu_before


def main(scratch):
    programs = ([sys.executable, "-m", "graft"], check_out(V0_7_0, scratch / "older"))
    for name, flow in FLOWS.items():
        rounds = [[measure(program, flow, scratch) for program in programs] for _ in range(1 + ROUNDS)][1:]
        seconds = statistics.median(new[0] for new, _ in rounds)
        wall, cpu = (statistics.median(new[index] / old[index] for new, old in rounds) for index in (0, 1))
        print(f"500 steps, {name}: {seconds:.2f} s, {wall:.2f} times 0.7.0's, and {cpu:.2f} times its CPU time")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(Path(directory))
