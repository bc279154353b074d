"""The preview of a 500 MB table against that of a small one, its downloads, and the memory that they take.

It sends the requests that the step panel sends, to a member. Arguments select among the kinds of table.
"""

import argparse
import tempfile
import time
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from statistics import median

import psutil
import trio

from graft.api.runs import END_CURSOR
from graft_dsl import compile_text
from tests.support.web_cluster import web_cluster

TASKS = """
import numpy as np

def columns(rows):
    import pyarrow as pa, pyarrow.compute as pc
    ids = np.arange(rows)
    text = pc.binary_join_element_wise("customer-number", pa.array(ids).cast(pa.string()), "-")
    at = np.datetime64("2026-01-01", "us") + ids * 1_000_000
    return {"id": ids, "customer": text, "at": at, **{f"x{n}": ids / (n + 3) for n in range(7)}}

def pandas(rows):
    import pyarrow as pa
    return pa.table(columns(rows)).to_pandas()

def objects(rows):
    return pandas(rows).astype({"customer": object})

def polars(rows):
    import polars as pl
    return pl.DataFrame(columns(rows)).reverse()

def numpy(rows):
    return np.arange(rows * 13).reshape(rows, 13) / 7
"""
KINDS = ("pandas", "objects", "polars", "numpy")
SMALL_ROWS, ROW_BYTES, ROUNDS = 1000, 100, 5


class Memory:
    """The peak memory in MB of a member, without mapped files, and of its largest converter process."""

    def __init__(self, pid):
        self._process, self.member, self.converter = psutil.Process(pid), 0, 0
        self.sample()
        self._before = self.member

    def sample(self):
        info = self._process.memory_info()
        self.member = max(self.member, (info.rss - info.shared) / 1e6)
        for child in self._process.children():
            with suppress(psutil.Error):
                if "graft.values.tables" in child.cmdline():
                    self.converter = max(self.converter, child.memory_info().rss / 1e6)

    def __str__(self):
        return f"member {self._before:.0f} MB {self.member - self._before:+.1f}, converter {self.converter:.0f} MB"


@asynccontextmanager
async def watch_memory(pid):
    async def watch():
        while True:
            await trio.sleep(0.05)
            memory.sample()

    memory = Memory(pid)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        yield memory
        nursery.cancel_scope.cancel()


async def produce(cluster, kind, rows):
    text = f"graft = 1\nname = 'f'\n[nodes.a]\npython = 'preview_steps:{kind}'\nwith = {{ rows = {rows} }}\n"
    plan, run_id = compile_text(text, base=cluster.directory).plan, f"{kind}-{rows}"
    async with cluster.client() as client:
        await client.start(plan, base=cluster.directory, run_id=run_id)
        async for _ in client.watch(run_id, END_CURSOR):
            pass
        assert (run := await client.get(run_id)).status == "succeeded", run.error
    return run_id


async def open_preview(api, run_id):
    """Return the milliseconds until the panel has its rows."""
    started = time.perf_counter()
    for route in ("step", "tables", "tables/preview"):
        response = (await api.get(f"/runs/{run_id}/{route}?path=a")).raise_for_status()
    assert len(response.json()["rows"]) == 50
    return 1000 * (time.perf_counter() - started)


async def download(api, run_id, format):
    started, first, size = time.perf_counter(), 0.0, 0
    async with api.stream("GET", f"/runs/{run_id}/tables/download?path=a&format={format}") as response:
        async for chunk in response.raise_for_status().aiter_raw():
            first, size = first or time.perf_counter() - started, size + len(chunk)
    return f"{size / 1e6:.0f} MB in {time.perf_counter() - started:.1f} s, first byte after {first:.1f} s"


async def measure(cluster, options):
    name = cluster.names[-1]
    pid = cluster.processes[name].pid
    async with cluster.api(name) as api:
        for kind in options.kinds:
            sizes = (SMALL_ROWS, options.megabytes * 10**6 // ROW_BYTES)
            small, large = [await produce(cluster, kind, rows) for rows in sizes]
            [table] = (await api.get(f"/runs/{large}/tables?path=a")).json()["items"]
            print(f"{kind}: {table['summary']}, {table['size'] / 1e6:.0f} MB")
            await open_preview(api, small)
            async with watch_memory(pid) as memory:
                rounds = [[await open_preview(api, run_id) for run_id in (small, large)] for _ in range(ROUNDS)]
            for label, (low, high) in {"first": rounds[0], "median": map(median, zip(*rounds, strict=True))}.items():
                print(f"  preview: {low:.0f} ms small, {high:.0f} ms large, {high / low:.2f}x ({label})")
            print(f"  previews: {memory}")
            for format in options.formats:
                async with watch_memory(pid) as memory:
                    timing = await download(api, large, format)
                print(f"  {format}: {timing}; {memory}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kinds", nargs="*", default=KINDS)
    parser.add_argument("--formats", nargs="*", default=["parquet", "csv"])
    parser.add_argument("--megabytes", type=int, default=500)
    parser.add_argument("--members", type=int, choices=(1, 3), default=1)
    parser.add_argument("--encrypted", action="store_true")
    options = parser.parse_args()
    settings = {"storage.quota": "8GiB", "storage.map_size": "16GiB"}
    settings |= {"encryption.key": "k" * 32} if options.encrypted else {}
    names = "abc"[: options.members]
    with tempfile.TemporaryDirectory() as directory, web_cluster(Path(directory), names, settings) as cluster:
        Path(directory, "preview_steps.py").write_text(TASKS)
        trio.run(measure, cluster, options)


if __name__ == "__main__":
    main()
