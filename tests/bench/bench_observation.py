"""The cost of observing cached commands: `python -m tests.bench observation`.

The first two figures are the CPU time that observation adds, compared with `GRAFT_OBSERVE=off`. The last compares a
fully cached run with release 0.6.0. Each is the median of alternating rounds of whole commands.
"""

import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.bench.bench_shell_steps import spent
from tests.compatibility.releases import V0_6_0, check_out

ROUNDS = 5
ROOT = Path(__file__).parents[2]
STEPS = 200
CALLS = 50_000
MANY_STEPS = "".join(map('[nodes.s{0}]\nrun = "cat input > out{0}"\ncache = "1d"\n'.format, range(STEPS)))
MANY_CALLS = f'[nodes.a]\nrun = "for i in $(seq {CALLS}); do [ -f input ]; done"\ncache = "1d"\n'


def prepare(directory, flow):
    directory.mkdir()
    (directory / "flow.toml").write_text(flow)
    (directory / "input").write_text("text")
    return directory


def run(directory, *options, tree=ROOT, observe=""):
    """Return the wall and CPU seconds of a run."""
    environment = {**os.environ, "PYTHONPATH": f"{tree}:{tree}/dsl", "GRAFT_OBSERVE": observe}
    command = [sys.executable, "-m", "graft", "run", "flow.toml", "-q", *options]
    return spent(lambda: subprocess.run(command, cwd=directory, env=environment, check=True, capture_output=True))


def added_seconds(directory):
    rounds = [(run(directory, "--no-cache"), run(directory, "--no-cache", observe="off")) for _ in range(ROUNDS)]
    return statistics.median(observed[1] - plain[1] for observed, plain in rounds)


def main():
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        steps = prepare(scratch / "steps", MANY_STEPS)
        print(f"for each step       {added_seconds(steps) / STEPS * 1e3:5.1f} ms")
        print(f"for each file call  {added_seconds(prepare(scratch / 'calls', MANY_CALLS)) / CALLS * 1e6:5.1f} µs")
        check_out(V0_6_0, scratch / "older")
        old = prepare(scratch / "old", MANY_STEPS)
        rounds = [(run(steps), run(old, tree=scratch / "older")) for _ in range(2 + 2 * ROUNDS)][2:]
        print(f"a fully cached run  {statistics.median(new[0] / old[0] for new, old in rounds):5.2f} times 0.6.0's")


if __name__ == "__main__":
    main()
