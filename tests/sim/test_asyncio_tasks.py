"""Real tasks that use asyncio, in virtual time."""

import pytest

from graft.errors import UsageError
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.full.tier import TrioTier
from graft_dsl import compile_text
from tests.sim.real_flows import small_working_directory  # noqa: F401
from tests.support.matrices import sizes

TASKS = """
import asyncio, contextlib, anyio
limit = asyncio.Semaphore(1)

async def sleeps(ctx):
    asyncio.create_task(asyncio.sleep(10**9))
    async with limit:
        ctx.heartbeat()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(3600):
                await asyncio.Event().wait()
    assert await asyncio.gather(anyio.sleep(1), asyncio.to_thread(abs, -1)) == [None, 1]

async def connects():
    await asyncio.open_connection("127.0.0.1", 0)

async def queries():
    import aiosqlite, sqlite3
    class Closing(sqlite3.Connection):  # the simulator aborts this task before it can close the database
        def __del__(self):
            with contextlib.suppress(sqlite3.Error):
                self.close()
    async with aiosqlite.connect(":memory:", factory=Closing, check_same_thread=False) as database:
        await database.execute("select 1")
"""


def simulator(tmp_path, function, keys=""):
    (tmp_path / "asyncio_tasks.py").write_text(TASKS)
    text = f"graft = 1\nname = 'f'\n[nodes.a]\npython = 'asyncio_tasks:{function}'\n{keys}\n[sim.mock.a]\nreal = true"
    compiled = compile_text(text, filename="flow.toml", base=tmp_path)
    return FlowSimulator.of(compiled.plan, compiled.simulation, TrioTier)


@sizes("seeds", 1, 4)
def test_map_items_share_a_semaphore_repeatably(tmp_path, seeds):
    sim = simulator(tmp_path, "sleeps", "for_each = [1, 2, 3]\nretry = {}")
    assert sim.baseline.status == "succeeded"
    assert sim.baseline.story[-1].at_us // 3_600_000_000 == 3
    first, second = ([sim.run_seed(seed).trace_hash for seed in range(seeds)] for _ in range(2))
    assert first == second


def test_a_timeout_cancels_the_task(tmp_path):
    assert simulator(tmp_path, "sleeps", "timeout = '1m'").baseline.status == "failed"


@pytest.mark.parametrize(("function", "reason"), [("connects", "connects to"), ("queries", "starts a thread")])
def test_real_io_is_reported(tmp_path, function, reason):
    with pytest.raises(UsageError, match=reason):
        simulator(tmp_path, function)
