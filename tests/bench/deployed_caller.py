"""The calling program of `bench_deployed`: `deployed_caller.py graft|dbos [SERVERS]`, in the workload's directory.

For each input line `FLOW COUNT`, it runs the flow COUNT times concurrently, checks the results, and prints the seconds.
It uses only public interfaces, so that earlier releases can run it.
"""

import asyncio
import os
import sys
import time
from importlib import import_module

STEPS = {"waiting": 3, "noop": 5}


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


async def main(system, *arguments):
    run = {"graft": graft_runner, "dbos": dbos_runner}[system](*arguments)
    while line := await asyncio.to_thread(sys.stdin.readline):
        flow, count = line.split()
        numbers = range(int(count))
        started_at = time.perf_counter()
        results = await asyncio.gather(*(run(flow, number) for number in numbers))
        seconds = time.perf_counter() - started_at
        assert results == [number + STEPS[flow] for number in numbers], results
        print(seconds, flush=True)


if __name__ == "__main__":
    sys.path[0] = os.getcwd()
    asyncio.run(main(*sys.argv[1:]))
