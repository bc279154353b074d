"""The calling program of benchmarks: `deployed_caller.py RUNNER [SERVERS]`, in the workload's directory.

For each input line `FLOW COUNT`, it runs the flow COUNT times concurrently, checks the results, and prints the seconds.
With `app`, it enters the workload's app. With `park`, it leaves each run once that waits for the signal `go`,
or for the run `awaited`.
It uses only public interfaces, so that earlier releases can run it.
"""

import asyncio
import os
import sys
import time
from contextlib import AsyncExitStack
from importlib import import_module

STEPS = {"waiting": 3, "child": 1, "noop": 5, "chain": 100, "loop": 1000, "fan": 1000, "longest": 50_000}
STEPS |= {"parent": 1000, "gathering_parent": 1000}


def graft_runner(servers=None):
    import graft

    if servers:
        return lambda flow, number: graft.arun(flow, {"number": number}, server=servers)
    workload = import_module("workload")
    return lambda flow, number: graft.arun(getattr(workload, flow), {"number": number})


def dbos_runner():
    from dbos import DBOS

    DBOS(config={"name": "bench", "system_database_url": "sqlite:///dbos.sqlite", "log_level": "ERROR"})
    workload = import_module("workload")
    DBOS.launch()
    return lambda flow, number: getattr(workload, flow)(number)


def restate_runner(client):
    workload = import_module("workload")
    return lambda flow, number: client.service_call(getattr(workload, flow), number)


def park_runner():
    import graft

    workload, starting = import_module("workload"), asyncio.Semaphore(100)

    async def park(flow, number):
        async with starting:
            run = await graft.astart(getattr(workload, flow), {"number": number})
            async for event in run.events(follow=True):
                if event.path == "go" or event.reason == "run: awaited":
                    return number

    return park


RUNNERS = {
    "graft": graft_runner,
    "app": graft_runner,
    "dbos": dbos_runner,
    "restate": restate_runner,
    "park": park_runner,
}


async def main(system, *arguments):
    async with AsyncExitStack() as stack:
        if system == "app":
            if arguments:
                os.environ["GRAFT_SERVER"] = arguments[0]
                arguments = []  # The app's flows run on the app's server.
            await stack.enter_async_context(import_module("workload").app)
        elif system == "restate":
            arguments = [await stack.enter_async_context(import_module("restate").create_client(*arguments))]
        await run_batches(RUNNERS[system](*arguments))


async def run_batches(run):
    while line := await asyncio.to_thread(sys.stdin.readline):
        flow, count = line.split()
        numbers = range(int(count))
        started_at = time.perf_counter()
        results = await asyncio.gather(*(run(flow, number) for number in numbers))
        seconds = time.perf_counter() - started_at
        assert results == [number + STEPS.get(flow, 0) for number in numbers], results
        print(seconds, flush=True)


if __name__ == "__main__":
    sys.path[0] = os.getcwd()
    asyncio.run(main(*sys.argv[1:]))
