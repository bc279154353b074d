"""`settle`, `advance`, `runs` and eager starts under `app.testing()`."""

import asyncio
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from unittest import mock

import pytest
import trio
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.routing import Route
from starlette.testclient import TestClient

import graft
from graft.errors import RunConflict, UsageError
from graft.sdk import app_tests
from graft.sdk.waiters import BLOCKING, complete

pytestmark = pytest.mark.slow

app = graft.App("settling")
sent = []


def deliver(text):
    if text.startswith("broken"):
        raise ValueError(text)
    sent.append(text)


@app.task
def send(text: str) -> None:
    deliver(text)


@app.task(retry={"attempts": 2, "initial": "1h", "max": "1h"})
def resend() -> None:
    deliver("again")


@app.task
def fan_out() -> None:
    send.using(delay="1d").enqueue("later")
    with ThreadPoolExecutor() as pool:
        pool.submit(send.enqueue, "now").result()


@app.task
def enqueue_in_transaction() -> None:
    with closing(app.outbox()) as connection, connection:
        send.using(connection=connection, delay="1d").enqueue("relayed")


@app.task
def settle_in_task() -> None:
    app.settle()


@app.flow
async def order() -> None:
    await send("charge")
    try:
        await graft.signal("shipped", timeout="14d")
    except TimeoutError:
        await send("refund")


@app.flow
async def daily() -> None:
    while True:
        await graft.sleep("1d")
        await send("daily")


@app.flow(timeout="1h")
async def overdue() -> None:
    await graft.sleep("2h")


@app.flow(on_error="park")
async def parking() -> None:
    raise KeyError("sku")


@app.flow
async def supervisor() -> None:
    with suppress(graft.RunFailed):
        await graft.arun(send, {"text": "broken child"})


@pytest.fixture(autouse=True)
def nothing_sent():
    sent.clear()


def test_a_handler_mocks_and_a_timer_of_14_days():
    @asynccontextmanager
    async def lifespan(_):
        async with app:
            yield

    async def place(_):
        await order.aenqueue()
        return Response()

    api = Starlette(routes=[Route("/", place, methods=["PUT"])], lifespan=lifespan)
    with app.testing() as testing, TestClient(api) as client, mock.patch(f"{__name__}.deliver") as bank:
        client.put("/")
        testing.advance("13d")
        bank.assert_called_once_with("charge")
        testing.advance("1d")
        bank.assert_called_with("refund")
        assert [(run.name, run.status) for run in testing.runs()] == [("order", "succeeded")]


@pytest.mark.parametrize("run_loop", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "asyncio"])
def test_timers_fire_in_order(run_loop):
    async def main():
        async with app.testing():
            await daily.aenqueue()
            await send.using(delay="36h").aenqueue("delayed")
            await app.asettle()
            assert sent == []
            await app.aadvance("3d")
            assert sent == ["daily", "delayed", "daily", "daily"]
            assert [run.params for run in await app.aruns()] == [{}, {"text": "delayed"}]
            with pytest.raises(UsageError, match="would block"):
                app.settle()

    run_loop(main)


def test_each_unobserved_failure_is_raised_once():
    with app.testing():
        with pytest.raises(graft.RunFailed):
            send.enqueue("broken and observed").result()
        with pytest.raises(graft.RunBlocked):
            parking.enqueue().result()
        supervisor.enqueue()
        order.enqueue().cancel()
        app.settle()

        broken = send.enqueue("broken")
        overdue.enqueue()
        parking.enqueue()
        with pytest.raises(graft.RunFailed, match="broken") as raised:
            app.advance("60d")
        assert isinstance(raised.value.__cause__, ValueError)
        with pytest.raises(graft.RunFailed, match="timed out"):
            app.settle()
        with pytest.raises(graft.RunBlocked, match="sku"):
            app.settle()
        app.settle()

        broken.retry()
        with pytest.raises(graft.RunFailed, match="broken"):
            app.settle()


def test_a_backlog_on_disk_settles():
    async def main():
        async with app.testing():
            # Retention would remove this run once enough others have finished.
            await supervisor.aenqueue()
            await app.aadvance("60d")
            await asyncio.gather(*(send.using(delay="1d").aenqueue(str(number)) for number in range(400)))
            await app.aadvance("12h")
            assert sent == []
            await app.aadvance("12h")
            assert sorted(map(int, sent)) == list(range(400))
            assert [run.status for run in await app.aruns()] == ["succeeded", "failed"] + ["succeeded"] * 400

    asyncio.run(main())


def test_the_outbox_is_relayed_on_the_clock_of_the_test(tmp_path, monkeypatch):
    monkeypatch.setattr(app, "outbox", partial(sqlite3.connect, tmp_path / "shop.db", timeout=600))
    with app.testing():
        enqueue_in_transaction.using(delay="2d").enqueue()
        app.advance("60h")
        assert [run.status for run in app.runs()] == ["succeeded", "queued"]
        app.advance("12h")
        assert sent == ["relayed"]


def test_a_refused_outbox_row_is_raised_once(tmp_path, monkeypatch):
    monkeypatch.setattr(app, "outbox", partial(sqlite3.connect, tmp_path / "shop.db", timeout=600))
    with app.testing():
        send.using(id="taken").enqueue("first")
        with closing(app.outbox()) as connection, connection:
            send.using(connection=connection, id="taken").enqueue("second")
        with pytest.raises(RunConflict, match="`send` in the outbox was refused"):
            app.settle()
        app.settle()
        assert sent == ["first"]


def test_an_eager_start_skips_a_bounded_number_of_waits(monkeypatch):
    monkeypatch.setattr(app_tests, "MAX_EAGER_SKIPS", 3)
    with app.testing(eager=True):
        fan_out.enqueue()
        assert sent == ["now", "later"]
        with mock.patch(f"{__name__}.deliver", side_effect=[OSError(), None]):
            assert resend.enqueue().status() == "succeeded"
        with pytest.raises(graft.RunFailed, match="broken"):
            send.enqueue("broken")
        daily.enqueue()
        assert sent.count("daily") == 3


def test_an_eager_start_never_skips_a_timeout():
    with app.testing(eager=True):
        order.enqueue()
        send.using(delay="1d").enqueue("before")
        send.using(delay="20d").enqueue("after")
        overdue.enqueue().cancel()
        assert sent == ["charge", "before"]
        app.advance("20d")
        assert sent[2:] == ["refund", "after"]


def test_misuse_is_explained():
    with pytest.raises(UsageError, match="only for tests"):
        app.settle()
    with pytest.raises(UsageError, match="True or False"):
        app.testing(eager="no")
    with app.testing():
        for duration in (-1, "soon", None, float("inf")):
            with pytest.raises(UsageError, match="`advance`"):
                app.advance(duration)
        with pytest.raises(graft.RunFailed, match="a task cannot wait"):
            settle_in_task.enqueue().result()


# The end of a test


def leave_unsettled(flow, *args, look=lambda handle: None):
    """Start a run, and end the test once the engine is idle, but without `settle`."""
    with app.testing():
        handle = flow.enqueue(*args)
        complete(app_tests.active_tests[app.location.data]._wait_until_idle(BLOCKING))
        look(handle)


def test_the_end_of_a_test_raises_a_failure_that_no_call_has_shown():
    with pytest.raises(graft.RunFailed, match="broken receipt"):
        leave_unsettled(send, "broken receipt")
    assert app_tests.active_tests == {}


@pytest.mark.release
def test_the_end_of_a_test_raises_a_parked_run_unless_it_was_shown():
    with pytest.raises(graft.RunBlocked, match="sku"):
        leave_unsettled(parking)
    leave_unsettled(parking, look=lambda handle: handle.status())


@pytest.mark.parametrize("look", [lambda handle: app.runs(), pytest.param(graft.Run.status, marks=pytest.mark.release)])
def test_the_end_of_a_test_accepts_a_failure_that_was_shown(look):
    shown = []
    leave_unsettled(send, "broken", look=lambda handle: shown.append(look(handle)))
    assert "failed" in repr(shown)


@pytest.mark.release
def test_the_end_of_a_test_does_not_hide_its_own_exception():
    with pytest.raises(ZeroDivisionError):
        leave_unsettled(send, "broken", look=lambda handle: 1 / 0)
