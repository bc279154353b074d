"""More concurrent callers than their process may open files."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

HELD = """
graft = 1
name = "held"
params.n.type = "int"
nodes.go.wait = "signal"
outputs.both = "${ [params.n, go.out] }"
"""
PROGRAM = """
import asyncio, resource, threading, graft, trio
from concurrent.futures import ThreadPoolExecutor
resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
numbers = range(150)

async def main():
    runs = await asyncio.gather(*(graft.astart("held.toml", {"n": n}) for n in numbers))
    waits = [asyncio.create_task(run.result()) for run in runs]
    cancelled = asyncio.create_task(runs[0].result())
    with ThreadPoolExecutor(len(runs)) as pool:
        threads = [pool.submit(graft.run, "held.toml", {"n": n}, id=runs[n].id) for n in numbers]
        await asyncio.to_thread(trio.run, release, runs[-1].id)
        assert await waits[-1] == {"both": [numbers[-1], -1]}
        cancelled.cancel()
        await asyncio.gather(*(runs[n].signal("go", -n) for n in numbers[:-1]))
        expected = [{"both": [n, -n]} for n in numbers[:-1]]
        assert await asyncio.gather(*waits[:-1]) == [thread.result() for thread in threads[:-1]] == expected

async def release(run_id):
    await (await graft.aget_run(run_id)).signal("go", -1)

asyncio.run(main())
"""


def test_tasks_and_threads_get_their_own_results_under_a_low_file_limit(tmp_path):
    (tmp_path / "held.toml").write_text(HELD)
    program = subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, capture_output=True, text=True, timeout=300)
    assert program.returncode == 0, program.stderr[-3000:]
