"""The cost of the run page on a cluster: large maps, large logs, many watchers and long async runs.

It sends the requests that the page sends. Arguments select among `maps`, `logs`, `watchers` and `steps`. Only
`steps` opens the page in Chromium, and times it from the navigation until the waiting step and the count of failures
are painted. The first opening is slower, because the member then indexes the run's calls.
"""

import argparse
import json
import shutil
import tempfile
import time
from pathlib import Path
from statistics import median

import httpx2
import trio

from graft.api.runs import END_CURSOR
from graft.use_cases.flows.loading import compile_flow
from graft_dsl import compile_text
from tests.bench.members import cpu_seconds
from tests.support.waiting import pause
from tests.support.web_cluster import web_cluster
from tests.web.browser.harness import Ui, open_browser, open_page
from tests.web.browser.samples import LONG_FLOWS

MAP = "[nodes.each]\nfor_each = '${ range(%d) }'\nvalue = '${ 1 / (item - 7) / (item - 150) }'\ntolerate = 2\n"
FAN_OUT = "[nodes.each]\nfor_each = '${ range(%d) }'\npython = 'page_steps:work'\nwith = { n = '${ item }' }\n"
STEPS = "async def work(n: int) -> int:\n    return n\n"
LOG = f"[nodes.a]\nrun = \"seq -f '%%09g {'x' * 58}' %d\"\n"  # 100 bytes per stored line
WATCHERS, ROUNDS, INBOX_SECONDS = 50, 3, 10
STEP_COUNTS = (30, 30_000)
OPENING_ROUNDS = 15

# This resolves to the time since the navigation began, once the waiting step and the failure count have been painted.
OPENED = """async () => {
    const selectors = [".run-present .step-link", ".call-row [aria-label=Waiting]", ".run-summary .run-failed-link"];
    do await new Promise(requestAnimationFrame);
    while (!selectors.every((selector) => document.querySelector(selector)));
    await new Promise((resolve) => setTimeout(resolve));
    return performance.now();
}"""


class Bench:
    def __init__(self, cluster, leader, client, api, items):
        self.items, self.reconnects, self.elections = items, 0, {0: 0, WATCHERS: 0}
        self.cluster, self.client, self.api = cluster, client, api
        self.pid = cluster.processes[leader].pid

    async def start(self, run_id, text):
        plan = compile_text(f"graft = 1\nname = 'page'\n{text}", base=self.cluster.directory).plan
        await self.client.start(plan, base=self.cluster.directory, run_id=run_id)

    async def finish(self, run_id):
        async for _ in self.client.watch(run_id, END_CURSOR):
            pass
        assert (await self.client.summary(run_id)).status == "succeeded"

    async def time_ms(self, run_id, suffixes):
        started = time.perf_counter()
        for suffix in suffixes:
            (await self.api.get(f"/runs/{run_id}{suffix}")).raise_for_status()
        return 1000 * (time.perf_counter() - started)

    async def compare(self, name, flow, sizes, page, others):
        """Time the requests of `page` on a small and a large run, and then each of `others` on the large one."""
        warm_up, *runs = f"{name}-warm-up", *(f"{name}-{size}" for size in sizes)
        for run_id, size in zip((warm_up, *runs), (sizes[0], *sizes), strict=True):
            await self.start(run_id, flow % size)
            await self.finish(run_id)
        await self.time_ms(warm_up, page)
        rounds = [[await self.time_ms(run_id, page) for run_id in runs] for _ in range(31)]
        for label, (small, large) in {"first": rounds[0], "median": map(median, zip(*rounds, strict=True))}.items():
            print(f"{runs[0]}: {small:.0f} ms, {runs[1]}: {large:.0f} ms, {large / small:.2f}x ({label})")
        for suffix in others:
            print(f"  {suffix}: {await self.time_ms(runs[1], [suffix]):.0f} ms")

    async def maps(self):
        page = ["", "/graph", "/step?path=each", "/items?path=each"]
        others = ["/step?path=each[5000]", "/items?path=each&status=failed", "/timeline", "/history"]
        await self.compare("map", MAP, (200, 100_000), page, [*others, f"/graph?at={1 << 53}"])

    async def logs(self):
        others = ["/logs/search?q=missing", "/logs/download"]
        await self.compare("log", LOG, (500, 500_000), ["", "/logs"], others)

    async def steps(self):
        """Start the runs that `compare_opening` opens, and wait until each waits for its signal."""
        plan = compile_flow(f"{shutil.copy(LONG_FLOWS, self.cluster.directory)}:track_in_batches").plan
        runs = {"steps-warm-up": STEP_COUNTS[0]} | {f"steps-{count}": count for count in STEP_COUNTS}
        for run_id, count in runs.items():
            await self.client.start(plan, params={"polls": count}, base=self.cluster.directory, run_id=run_id)
            while (run := await self.client.summary(run_id)).waiting is None:
                assert run.status in ("queued", "running"), run
                await pause(0.5)

    async def watch(self, run_id, phase, task_status):
        while True:
            try:
                await self.time_ms(run_id, ["", "/graph"])
                task_status.started()
                task_status = trio.TASK_STATUS_IGNORED
                return await self.follow(run_id, phase)
            except httpx2.HTTPError:
                self.reconnects += 1
                await pause(2)

    async def follow(self, run_id, phase):
        async with self.api.stream("GET", f"/runs/{run_id}/stream") as response:
            response.raise_for_status()
            inbox_at = trio.current_time() + phase * INBOX_SECONDS
            async for line in response.aiter_lines():
                if trio.current_time() >= inbox_at:
                    inbox_at += INBOX_SECONDS
                    (await self.api.get("/inbox", params={"run_id": run_id})).raise_for_status()
                if line.startswith("data:") and json.loads(line[5:])["run"]["status"] == "succeeded":
                    return
        raise AssertionError("the stream ended early")

    async def fan_out_cpu(self, run_id, watchers):
        await self.start(run_id, FAN_OUT % self.items + "needs = ['gate']\n[nodes.gate]\nwait = 'approval'\n")
        async with trio.open_nursery() as nursery:
            for i in range(watchers):
                await nursery.start(self.watch, run_id, i / watchers)
            term = (await self.client.status()).term
            before = cpu_seconds(self.pid)
            await self.client.approve(run_id, "gate")
            await self.finish(run_id)
        self.elections[watchers] += (await self.client.status()).term - term
        return cpu_seconds(self.pid) - before

    async def watchers(self):
        rounds = [[await self.fan_out_cpu(f"watched-{i}-{n}", n) for n in (0, WATCHERS)] for i in range(ROUNDS)]
        alone, watched = map(median, zip(*rounds, strict=True))
        print(f"leader CPU: {alone:.2f} s alone, {watched:.2f} s with {WATCHERS} watchers, {watched / alone - 1:+.0%}")
        print("  rounds:", ", ".join(f"{alone:.2f}/{watched:.2f}" for alone, watched in rounds))
        print(f"  elections by number of watchers: {self.elections}; reconnects: {self.reconnects}")


def compare_opening(browser, ui, warm_up, small, large):
    """Time the pages of two waiting runs in alternating order. The first round includes indexing their calls."""
    times = {small: [], large: []}
    with open_page(browser, viewport={"width": 1440, "height": 900}) as page:

        def open_ms(run_id):

            ui.open(page, f"/run/{run_id}")
            return page.evaluate(OPENED)

        for _ in range(3):
            open_ms(warm_up)
        for number in range(OPENING_ROUNDS):
            for run_id in (large, small) if number % 2 else (small, large):
                times[run_id].append(open_ms(run_id))
    for label, select in {"first": lambda values: values[0], "median": median}.items():
        small_ms = select(times[small])
        large_ms = select(times[large])
        print(f"{small}: {small_ms:.0f} ms, {large}: {large_ms:.0f} ms, {large_ms / small_ms:.2f}x ({label})")


async def measure(cluster, names, items):
    leader = await cluster.leader()
    async with cluster.client() as client, cluster.api(leader) as api:
        for name in names:
            await getattr(Bench(cluster, leader, client, api, items), name)()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=["maps", "logs", "watchers", "steps"])
    parser.add_argument("--members", type=int, choices=(1, 3), default=3)
    parser.add_argument("--items", type=int, default=50_000, help="the size of the watched fan-out")
    options = parser.parse_args()
    names = "abc"[: options.members]
    settings = {"storage.quota": "2GiB", "storage.map_size": "8GiB"}
    with tempfile.TemporaryDirectory() as directory, web_cluster(Path(directory), names, settings) as cluster:
        Path(directory, "page_steps.py").write_text(STEPS)
        trio.run(measure, cluster, options.names, options.items)
        if "steps" in options.names:
            with open_browser() as browser:
                ui = Ui(cluster.urls["a"], "", browser.new_context())
                ui.post("/session", token=cluster.token)
                compare_opening(browser, ui, "steps-warm-up", *(f"steps-{count}" for count in STEP_COUNTS))


if __name__ == "__main__":
    main()
