"""The cost of recording the files of steps, beside the previous release: `python -m tests.bench footprints`.

Both trees run the same `graft run` in turn, each in its own directory, after two runs that fill the caches. The figures
are the medians of the ratios of whole commands. `python -m tests.bench.bench_footprints TEXT` runs only the flows
whose labels contain the text.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from graft.worker.cache.digests import SETTLED_NS
from tests.bench.bench_shell_steps import spent
from tests.compatibility.releases import PREVIOUS, check_out

ROUNDS = 7
ROOT = Path(__file__).parents[2]
CACHED = '[nodes.s{0}]\nrun = "cat input > out{0}"\ncache = "1d"\n'
SHELL = 'nodes.work = { for_each = "${ range(500) }", run = \'%s\', env = { N = "${ item }" } }'
FLOWS = {
    "200 cached steps": "".join(map(CACHED.format, range(200))),
    "a step that names 1 GiB": 'nodes.size.run = "wc -c large"',
    "a cached one": 'nodes.size = { run = "wc -c large", cache = "1d" }',
    "500 shell steps": SHELL % 'echo "$N"',
    "500 that read and write a file": SHELL % 'cat input > "out$N"',
    "5,000 Python steps": 'nodes.work = { for_each = "${ range(5000) }", python = "tasks:same", with.n = "${ item }" }',
}


def run(tree, directory):
    environment = {**os.environ, "PYTHONPATH": f"{tree}:{tree}/dsl"}
    command = [sys.executable, "-m", "graft", "run", "flow.toml", "-q"]
    return spent(lambda: subprocess.run(command, cwd=directory, env=environment, check=True, capture_output=True))


def prepare(directory, flow, large):
    directory.mkdir()
    (directory / "flow.toml").write_text(flow)
    (directory / "input").write_text("text")
    (directory / "tasks.py").write_text("def same(n: int) -> int:\n    return n\n")
    (directory / "large").symlink_to(large)
    return directory


def main():
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        check_out(PREVIOUS, scratch / "previous")
        trees = (scratch / "previous", ROOT)
        with open(scratch / "large", "wb") as large:
            large.truncate(1 << 30)
        for number, (label, flow) in enumerate(FLOWS.items()):
            if " ".join(sys.argv[1:]) not in label:
                continue
            sides = [(tree, prepare(scratch / f"{number}-{i}", flow, large.name)) for i, tree in enumerate(trees)]
            # The digest of a file that has just changed is not remembered.
            time.sleep(SETTLED_NS / 1e9)
            rounds = [[run(*side) for side in sides] for _ in range(2 + ROUNDS)][2:]
            wall, cpu = (statistics.median(new[kind] / old[kind] for old, new in rounds) for kind in (0, 1))
            seconds = statistics.median(new[0] for _, new in rounds)
            print(f"{label:34} {seconds:5.2f} s   wall {wall:.2f}   CPU {cpu:.2f}", flush=True)


if __name__ == "__main__":
    main()
