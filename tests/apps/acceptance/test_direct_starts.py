"""The library's starts reach a real cluster exactly once, through a reload of nginx and the death of the leader."""

from contextlib import ExitStack
from itertools import count

import pytest
import trio

import graft
from graft.api.run_query import RunQuery
from tests.apps.acceptance.test_lost_connections import terminating_tls
from tests.chaos.fleet import open_fleet
from tests.support.proxies import run_proxy
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until

pytestmark = pytest.mark.release


async def order(text: str = "") -> None: ...


async def test_each_start_creates_one_run(tmp_path, monkeypatch):
    flow = graft.App("shop").flow(order)
    numbers = count()
    runs = []

    async def start(server, text=""):
        options = {"id": f"order-{next(numbers)}", "connect_timeout": DEFAULT_TIMEOUT_SECONDS}
        runs.append(await graft.astart(flow, {"text": text}, server=server, **options))

    async def start_until(server, stop):
        while not stop.is_set():
            await start(server)

    async def wait_for_progress():
        target = len(runs) + 20
        await until(lambda: len(runs) > target)

    async with open_fleet(tmp_path) as fleet, fleet.client() as client:
        with ExitStack() as stack:
            stack.callback(graft.shutdown)
            author = fleet.certificates.clients["author"]
            for name, path in (("CERT", author.certificate), ("KEY", author.key), ("CA", author.authority)):
                monkeypatch.setenv(f"GRAFT_TLS_{name}", str(path))
            leader = await fleet.leader()
            members = [fleet.processes[name].address for name in sorted(fleet.processes, key=leader.__ne__)]
            edits = terminating_tls(fleet.certificates)
            nginx = stack.enter_context(run_proxy("nginx, gRPC", tmp_path, members, edits))
            await start(nginx.address, "x" * 900_000)

            stop = trio.Event()
            async with trio.open_nursery() as nursery:
                for server in [nginx.address, ",".join(members)] * 3:
                    nursery.start_soon(start_until, server, stop)
                await wait_for_progress()
                await nginx.reload()
                fleet.kill(leader)
                await fleet.leader()
                await wait_for_progress()
                stop.set()
        assert all(run.created for run in runs)
        assert sorted([run.run_id async for run in client.find(RunQuery())]) == sorted(run.id for run in runs)
