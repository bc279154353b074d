"""The liveness and readiness probes of `graft worker`."""

import asyncio
import re
import signal
from contextlib import closing
from http.client import HTTPConnection
from types import SimpleNamespace

import pytest

from graft.apps import probes
from graft.errors import GraftError, UsageError
from tests.apps.attached import open_standalone, open_workers
from tests.apps.depot import app
from tests.support.waiting import until, until_sync

SHOP = """
import asyncio, contextlib, os, pathlib
import graft

app = graft.App("shop", drain=600)

async def wait_for(name):
    while not os.path.exists(name):
        await asyncio.sleep(0.02)

@contextlib.asynccontextmanager
async def lifespan():
    await wait_for("set-up")
    yield

@graft.task
async def hold() -> None:
    pathlib.Path("started").write_text("yes")
    await wait_for("go")

@app.flow
async def order() -> None:
    await hold()
"""
OK = (200, "ok\n")


def get(address, path):
    with closing(HTTPConnection(address)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


@pytest.mark.release
def test_a_worker_is_live_throughout_and_ready_only_while_it_takes_steps(project):
    project.write("shop.py", SHOP)
    worker = project.start("worker", "shop:app", "--lifespan", "shop:lifespan", "--probes", "127.0.0.1:0")
    worker.see("\n")
    address = re.search(r"127\.0\.0\.1:\d+", worker.err)[0]
    assert get(address, "/livez") == OK
    assert get(address, "/readyz") == (503, "the app is not entered\n")

    project.write("set-up", "")
    worker.see("working for")
    assert get(address, "/readyz") == OK

    project.graft("run", "order", "--detach")
    until_sync(lambda: project.read("started"))
    worker.send(signal.SIGTERM)
    until_sync(lambda: get(address, "/readyz") == (503, "the worker is stopping\n"))
    assert get(address, "/livez") == OK
    project.write("go", "")
    assert worker.end() == 0


async def test_a_worker_notices_that_it_has_no_server(tmp_path):
    async with open_workers(app, tmp_path) as workers:
        async with open_standalone(tmp_path) as member:
            worker = await workers.start(member.connect())
            assert worker.attachment.is_attached
        await until(lambda: not worker.attachment.is_attached)


def test_liveness_fails_while_an_event_loop_is_blocked(monkeypatch):
    monkeypatch.setattr(probes, "BLOCKED_SECONDS", 0)
    with closing(asyncio.new_event_loop()) as loop:
        presence = SimpleNamespace(worker=SimpleNamespace(loop=loop, own_loop=None))
        with probes.serve_probes("127.0.0.1:0", presence) as (address,):
            assert get(address, "/livez") == OK
            assert get(address, "/livez") == (503, "the event loop of async tasks is blocked\n")
            loop.call_soon(loop.stop)
            loop.run_forever()
            assert get(address, "/livez") == OK


def test_an_unusable_address_is_an_error():
    with pytest.raises(UsageError, match="expected HOST:PORT"), probes.serve_probes("8080", app._presence):
        pass
    with (
        probes.serve_probes("127.0.0.1:0", app._presence) as (address,),
        pytest.raises(GraftError, match="cannot listen"),
        probes.serve_probes(address, app._presence),
    ):
        pass
