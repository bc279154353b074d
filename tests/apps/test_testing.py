"""`App.testing`."""

import asyncio
import os
import socket
from contextlib import asynccontextmanager
from unittest import mock

import pytest

import graft
from graft import task
from graft.errors import UnknownRun, UsageError

pytestmark = pytest.mark.usefixtures("unused_locations")

shop = graft.App("shop")
loops = []


@pytest.fixture
def unused_locations(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GRAFT_SERVER", "127.0.0.1:1")
    yield
    assert list(tmp_path.iterdir()) == []


def gateway() -> str:
    return "the real gateway was called"


@task
async def charge() -> str:
    loops.append(asyncio.get_running_loop())
    return gateway()


@shop.flow
async def order() -> str:
    return await charge()


@shop.flow(schedules=[{"every": "1s"}])
async def sweep() -> None:
    await charge()


@shop.flow
async def careless() -> None:
    with socket.socket() as connection:
        connection.connect(("127.0.0.1", 1))


def test_a_patch_applies_and_the_engine_is_private(monkeypatch):
    with shop.testing():
        directory = shop.location.data
        with mock.patch(f"{__name__}.gateway", return_value="fake"):
            run = graft.start(order, id="first")
            assert run.result() == "fake"
        monkeypatch.setenv("CHANGED", "1")
        assert graft.get_run("first").result() == "fake"
    assert not os.path.exists(directory)
    with pytest.raises(UsageError, match="this run was deleted"):
        run.status()
    with shop.testing(), pytest.raises(UnknownRun):
        graft.get_run("first")


def test_flow_functions_are_guarded_and_schedules_do_not_fire():
    with shop.testing():
        with pytest.raises((graft.RunFailed, graft.RunBlocked), match="network"):
            careless()
        assert registered_schedules() == []


def registered_schedules():
    async def list_schedules():
        async with graft.Client(f"unix:{shop.location.data}/socket") as client:
            return list(await client.schedules())

    return asyncio.run(list_schedules())


def test_a_lifespan_can_enter_the_app_inside_a_test():
    fastapi = pytest.importorskip("fastapi")
    from fastapi.testclient import TestClient

    @asynccontextmanager
    async def lifespan(api):
        api.state.loop = asyncio.get_running_loop()
        async with shop:
            yield

    api = fastapi.FastAPI(lifespan=lifespan)

    @api.post("/orders")
    async def create():
        return await graft.arun(order, id="posted")

    with shop.testing(), mock.patch(f"{__name__}.gateway", return_value="fake"):
        with TestClient(api) as client:
            assert client.post("/orders").json() == "fake"
            assert loops[-1] is api.state.loop
            assert order() == "fake"
        assert graft.get_run("posted").result() == "fake"
        assert order() == "fake"
        assert loops[-1] is not api.state.loop


def test_an_async_test_runs_tasks_on_its_loop_and_cancels_them_at_the_end():
    app = graft.App("endless", drain=600)
    events = []

    async def main():
        started = asyncio.Event()

        @task
        async def wait() -> None:
            started.set()
            try:
                await asyncio.Event().wait()
            finally:
                events.append("cancelled")

        @app.flow
        async def hang():
            await wait()

        async with app.testing():
            await graft.astart(hang)
            await started.wait()
        assert events == ["cancelled"]

    asyncio.run(main())
