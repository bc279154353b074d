"""Status requests with 10 and with 500 jobs in flight, on real Dask, Kubernetes and Slurm servers.

    python -m tests.bench.bench_job_status [--engines NAME ...] [--jobs N ...] [--seconds S]

The production tracker follows jobs that stay queued. Requests are counted for a fixed time after the last submission:
scheduler RPCs, HTTP requests or Slurm commands, and the tracker's calls to the job store.
"""

from __future__ import annotations

import argparse
import os
import tempfile
from collections import Counter
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import httpx2
import pytest
import trio

from graft.executors import dask, kubernetes, slurm
from graft.executors.context import ExecutorContext
from graft.executors.dask.connection import Connection
from graft.executors.interface import Job
from graft.executors.jobs.stores import open_store
from graft.executors.layout import request_name
from graft.executors.tracking.driver import open_tracker
from graft.executors.tracking.records import TrackerConfig
from graft.sim.patches import patched
from tests.executors.dask.servers import dask_cluster
from tests.executors.kubernetes.control_plane import Namespace, running_control_plane
from tests.executors.slurm.servers import COMMANDS, is_available, open_slurm


@contextmanager
def counting(owner, name):
    """Yield a function that returns how often a method has been called."""
    method, calls = getattr(owner, name), Counter()

    def counted(*args, **options):
        calls[name] += 1
        return method(*args, **options)

    with patched([(owner, name, counted)]):
        yield calls.total


@contextmanager
def on_dask(context):
    with dask_cluster(context.state_directory) as cluster, counting(Connection, "request") as requests:
        cluster.start_scheduler()
        yield partial(dask.open_executor, dask.Settings(cluster.address), context), requests


@contextmanager
def on_kubernetes(context):
    os.environ["NO_PROXY"] = "*"
    with running_control_plane(context.state_directory) as plane, counting(httpx2.AsyncClient, "send") as requests:
        settings = kubernetes.Settings(image="graft", kubeconfig=str(Namespace(plane).kubeconfig))
        yield partial(kubernetes.open_executor, settings, context), requests


@contextmanager
def on_slurm(context):
    if not is_available():
        pytest.skip("needs root and Slurm: run .ci/install-slurm")
    with open_slurm() as servers:
        os.environ["PATH"] = servers.path
        settings = slurm.Settings(directory=str(context.state_directory), partition="closed")
        context = ExecutorContext(context.name, context.state_directory)  # with the new PATH
        yield partial(slurm.open_executor, settings, context), lambda: sum(map(servers.calls, COMMANDS))


ENGINES = {"dask": on_dask, "kubernetes": on_kubernetes, "slurm": on_slurm}


async def measure(connect, engine_requests, store, jobs, seconds):
    """Return the numbers of requests to the engine and to the store."""
    owner, store_calls, listed, all_listed = f"bench{jobs}", Counter(), set(), trio.Event()

    async def call(function, *args):
        store_calls[function] += 1
        return await trio.to_thread.run_sync(function, *args)

    async def run(key):
        def on_status(status):
            if status.job_id:
                listed.add(key)
            if len(listed) == jobs:
                all_listed.set()

        stage = partial(call, store.put, request_name(owner, key), b"")
        verdict = await tracker.run(Job(key, owner, key, ("sleep", "600")), stage, on_status=on_status)
        raise AssertionError(f"{key} did not stay queued: {verdict}")

    async with (
        connect() as executor,
        open_tracker(executor, store, owner, TrackerConfig(), call=call) as tracker,
        trio.open_nursery() as nursery,
    ):
        for number in range(jobs):
            nursery.start_soon(run, f"{owner}-{number}")
        await all_listed.wait()
        before = engine_requests()
        store_calls.clear()
        await trio.sleep(seconds)
        counts = engine_requests() - before, store_calls.total()
        nursery.cancel_scope.cancel()
    return counts


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engines", nargs="+", choices=ENGINES, default=list(ENGINES))
    parser.add_argument("--jobs", nargs="+", type=int, default=[10, 500])
    parser.add_argument("--seconds", type=float, default=30)
    options = parser.parse_args()
    print(
        f"| Engine | Jobs | Engine requests in {options.seconds:g} s | Store requests |\n| --- | ---: | ---: | ---: |"
    )
    for name in options.engines:
        try:
            with tempfile.TemporaryDirectory() as path, ENGINES[name](ExecutorContext(name, Path(path))) as engine:
                for jobs in options.jobs:
                    requests, reads = trio.run(measure, *engine, open_store(f"{path}/store"), jobs, options.seconds)
                    print(f"| {name} | {jobs} | {requests} | {reads} |", flush=True)
        except pytest.skip.Exception as reason:
            print(f"{name} is skipped: {reason}")


if __name__ == "__main__":
    main()
