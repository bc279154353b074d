"""The HTTP API's run list and overview on a small and a large store: `python -m tests.bench run_list`.

Requests go through the ASGI application in this process, so no fixed network or rendering time hides a difference.
"""

from __future__ import annotations

import statistics
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path

import trio

from graft.web.records import encode_cursor
from tests.bench.bench_finding import fill, two_runs
from tests.support.waiting import until
from tests.support.web_api import open_api

SIZES = (100, 100_000)
ROUNDS = 40
REQUESTS = {
    "first page": "/runs",
    "oldest page": f"/runs?cursor={encode_cursor(51)}",
    "one flow, one status": "/runs?name=shop&status=succeeded",
    "search with one match": "/runs?search=ord_77",
    "overview": "/overview",
}


async def measure(root: Path) -> None:
    async with AsyncExitStack() as stack:
        apis = []
        for size in SIZES:
            data = root / str(size) / "data"
            await two_runs(data)
            fill(data, size)
            apis.append(await stack.enter_async_context(open_api(data.parent)))
        await until(lambda: apis[-1].engine.candidates.is_complete, seconds=600)  # a small store has no index
        print(f"{'median ms':24}{SIZES[0]:>10,}{SIZES[1]:>10,}     ratio")
        for name, url in REQUESTS.items():
            samples = [[], []]
            for _ in range(ROUNDS):
                for api, times in zip(apis, samples, strict=True):
                    start = time.perf_counter()
                    page = await api.read(url)
                    times.append((time.perf_counter() - start) * 1000)
                    assert page.get("items") or page["recent"]
            small, large = map(statistics.median, samples)
            print(f"{name:24}{small:10.2f}{large:10.2f}{large / small:10.2f}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        trio.run(measure, Path(directory))
