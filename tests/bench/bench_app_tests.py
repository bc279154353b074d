"""The CPU time of an isolated test of one small run under `app.testing()`, in all processes.

Each suite runs in a new process, which waits for its children. The cost of a test is the difference between a suite of
one test and a longer one, divided by the number of additional tests. The apps have a flow for each task, since every
release can run those. To measure another checkout, run this file with that and its `dsl` on PYTHONPATH.
"""

from __future__ import annotations

import resource
import subprocess
import sys
import tempfile
from pathlib import Path

SIZES = (1, 200)
DEFAULT_TESTS = 20

HEADER = """
import sys
import graft

app = graft.App("bench")
"""
TASK = """
@graft.task
def add_{index}(number: int) -> int:
    return number + {index}

@app.flow
async def job_{index}(number: int) -> int:
    return await add_{index}(number)
"""
SUITE = """
for number in range(int(sys.argv[1])):
    with app.testing():
        assert graft.run(job_0, {"number": number}, id="same") == number
"""


def cpu_seconds(script: Path, tests: int) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, script, str(tests)], cwd=script.parent, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main(tests: int = DEFAULT_TESTS) -> None:
    with tempfile.TemporaryDirectory() as directory:
        script = Path(directory, "suite.py")
        for size in SIZES:
            script.write_text(HEADER + "".join(TASK.format(index=index) for index in range(size)) + SUITE)
            first = cpu_seconds(script, 1)
            further = (cpu_seconds(script, 1 + tests) - first) / tests
            print(f"{size:3} tasks: {further * 1000:5.0f} ms per test; {first:.2f} s for the first, with imports")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
