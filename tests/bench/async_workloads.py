"""The source of `workload.py` for each system that `bench_async` measures.

Every flow takes a number and adds one to it in each step, so `deployed_caller.STEPS` gives the expected result.
"""

from typing import Final

from graft.plan.calls import MAX_CALLS
from tests.bench import bench_deployed

MARK_EVERY: Final = 5000

_SEQUENCES: Final = """\
import asyncio
import time
{imports}

@{step}
async def increment(number: int) -> int:
    return number + 1

@{flow}
{define} child(number: int):
    return {call}increment(number)

@{flow}
{define} noop(number: int):
    for _ in range(5):
        number = {call}increment(number)
    return number

@{flow}
{define} chain(number: int):
    for _ in range(100):
        number = {call}increment(number)
    return number
"""
_NURSERY: Final = """
@{flow}
async def fan(number: int):
    results = []

    async def branch():
        results.append(await increment(0))

    async with graft.open_nursery() as nursery:
        for _ in range(1000):
            nursery.start_soon(branch)
    return number + sum(results)
"""
_ASYNC_ONLY: Final = f"""
@graft.flow
async def loop(number: int):
    for _ in range(1000):
        number = await increment(number)
    return number

@graft.flow
async def parent(number: int):
    handles = [await graft.astart(child, dict(number=0)) for _ in range(1000)]
    return number + sum([await handle.result() for handle in handles])

@graft.flow
async def gathering_parent(number: int):
    return number + sum(await asyncio.gather(*(graft.arun(child, dict(number=0)) for _ in range(1000))))

@graft.task
async def mark(number: int) -> int:
    with open("marks", "a") as file:
        print(time.monotonic(), file=file)
    return number + 1

@graft.flow
async def longest(number: int):
    for index in range({MAX_CALLS}):
        number = await (increment if index % {MARK_EVERY} and index < {MAX_CALLS - 1} else mark)(number)
    return number

@graft.flow
async def parked(number: int):
    await increment(number)
    return await graft.signal("go")

@graft.flow
async def parked_caller(number: int):
    await increment(number)
    awaited = await graft.astart(parked, dict(number=0), id="awaited")
    return await awaited.result()
"""
_DAG_ONLY: Final = """
@graft.task
async def total(number: int, results: list[int]) -> int:
    return number + sum(results)

@graft.flow
def fan(number: int):
    return total(number, increment.map([0] * 1000))

@graft.flow
def parked(number: int):
    incremented = increment(number)
    return graft.signal("go").after(incremented)
"""
_DBOS_ONLY: Final = """
@DBOS.workflow()
async def fan(number: int):
    return number + sum(await asyncio.gather(*(increment(0) for _ in range(1000))))

@DBOS.workflow()
async def parent(number: int):
    handles = [await DBOS.start_workflow_async(child, 0) for _ in range(1000)]
    return number + sum([await handle.get_result() for handle in handles])

@DBOS.workflow()
async def gathering_parent(number: int):
    return number + sum(await asyncio.gather(*(child(0) for _ in range(1000))))
"""
_ASYNC_SYNTAX: Final = bench_deployed.GRAFT | {"define": "async def", "call": "await "}
_APP_SYNTAX: Final = _ASYNC_SYNTAX | {"imports": "import graft\napp = graft.App('bench')", "flow": "app.flow"}

ASYNC: Final = (_SEQUENCES + _NURSERY).format_map(_ASYNC_SYNTAX) + _ASYNC_ONLY
APP: Final = (_SEQUENCES + _NURSERY).format_map(_APP_SYNTAX)
DAG: Final = _SEQUENCES.format_map(bench_deployed.GRAFT) + _DAG_ONLY
DBOS: Final = _SEQUENCES.format_map(bench_deployed.DBOS) + _DBOS_ONLY

# This follows https://docs.restate.dev/develop/python/concurrent-tasks and the README of the SDK.
# Awaiting the fan-out's steps in turn was faster than the documented alternatives, `restate.gather` and service calls.
RESTATE: Final = """\
import asyncio
import sys
import restate

service = restate.Service("bench")

async def increment(number: int) -> int:
    return number + 1

@service.handler()
async def child(ctx: restate.Context, number: int) -> int:
    return await ctx.run_typed("increment", increment, number=number)

@service.handler()
async def noop(ctx: restate.Context, number: int) -> int:
    for _ in range(5):
        number = await ctx.run_typed("increment", increment, number=number)
    return number

@service.handler()
async def chain(ctx: restate.Context, number: int) -> int:
    for _ in range(100):
        number = await ctx.run_typed("increment", increment, number=number)
    return number

@service.handler()
async def fan(ctx: restate.Context, number: int) -> int:
    steps = [ctx.run_typed("increment", increment, number=0) for _ in range(1000)]
    return number + sum([await step for step in steps])

if __name__ == "__main__":
    host, port = sys.argv[1].split(":")
    asyncio.run(restate.serve(restate.app([service]), host=host, port=int(port)))
"""
