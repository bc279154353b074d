"""An app in the test's own process: entering and leaving it, and the library's functions on its flows."""

import asyncio
import logging
import os
import threading
from contextlib import contextmanager
from dataclasses import dataclass
from decimal import Decimal

import pytest
import trio

import graft
from graft import task
from graft.errors import GraftError, InvalidParams, RunConflict, UnknownRun, UsageError
from tests.apps.harness import release_directory
from tests.support.waiting import until_sync


@dataclass
class Receipt:
    total: Decimal


@task
def bill(total: Decimal) -> Receipt:
    return Receipt(total)


def test_tasks_see_the_state_of_this_process(app):
    options = {"dry_run": False}
    wrapped = []

    @app.around_step
    @contextmanager
    def record(ctx):
        wrapped.append(ctx.step)
        yield

    @task
    def send() -> tuple[bool, int]:
        return options["dry_run"], os.getpid()

    @app.flow
    async def campaign():
        return await send()

    options["dry_run"] = True
    with app:
        assert campaign() == (True, os.getpid())
    assert wrapped == ["send"]


def test_async_tasks_run_on_the_asyncio_loop_that_entered(app):
    loops = []

    @task
    async def note() -> None:
        loops.append(asyncio.get_running_loop())

    @app.flow
    async def order():
        await note()

    async def main():
        async with app:
            run = await graft.astart(order)
            await run.result()
            for blocking in (order, graft.get_run(run.id).result):
                with pytest.raises(UsageError, match="would block the event loop"):
                    blocking()
            await asyncio.to_thread(order)
        assert loops == [asyncio.get_running_loop()] * 2

    asyncio.run(main())


async def test_async_tasks_run_on_the_trio_loop_that_entered(app):
    tokens = []

    @task
    async def note() -> None:
        tokens.append(trio.lowlevel.current_trio_token())

    @app.flow
    async def order():
        await note()

    async with app:
        await graft.arun(order)
        with pytest.raises(UsageError, match="would block the event loop"):
            order()
    assert tokens == [trio.lowlevel.current_trio_token()]


def test_a_blocking_call_in_an_async_task_on_the_background_loop_raises(app):
    @app.flow
    async def inner():
        return "inner"

    @task
    async def blocking():
        return inner()

    @task
    def in_thread():
        return inner()

    @app.flow
    async def outer():
        with pytest.raises(UsageError, match="would block the event loop"):
            await blocking()
        return await in_thread()

    with app:
        assert outer() == "inner"


def test_an_entered_app_refuses_changes_and_a_second_entry(app):
    @app.flow
    async def order():
        return "done"

    for _ in range(2):
        with app:
            with pytest.raises(UsageError, match="already entered"), app:
                pass
            with pytest.raises(UsageError, match="already entered"), app.testing():
                pass
            with pytest.raises(UsageError, match="`late` is declared after the app shop was entered"):

                @app.flow
                async def late(): ...

            assert order() == "done"


@pytest.mark.parametrize("library", ["asyncio", "trio"])
def test_leaving_drains_even_if_it_is_cancelled(app, library):
    started = threading.Event()
    is_leaving = threading.Event()
    calls = []

    @task
    def slow() -> str:
        calls.append("started")
        started.set()
        is_leaving.wait()
        calls.append("finished")
        return "done"

    @app.flow
    async def order():
        return await slow()

    async def with_asyncio():
        async def serve():
            async with app:
                await graft.astart(order, id=library)
                await asyncio.Event().wait()

        serving = asyncio.create_task(serve())
        await asyncio.to_thread(started.wait)
        for _ in range(3):
            serving.cancel()
            await asyncio.wait([serving], timeout=0.05)
        assert not serving.done()
        is_leaving.set()
        with pytest.raises(asyncio.CancelledError):
            await serving

    async def with_trio():
        with trio.CancelScope() as scope:
            async with app:
                await graft.astart(order, id=library)
                await trio.to_thread.run_sync(started.wait)
                scope.cancel()
                threading.Timer(0.1, is_leaving.set).start()
                await trio.sleep_forever()
        assert scope.cancelled_caught

    if library == "asyncio":
        asyncio.run(with_asyncio())
    else:
        trio.run(with_trio)
    assert calls == ["started", "finished"]
    with app:
        assert graft.get_run(library).result() == "done"
    assert calls == ["started", "finished"]


def test_a_run_that_is_started_without_entering_waits_for_a_worker(app, capsys):
    @app.flow
    async def checkout(total: Decimal) -> Receipt:
        await graft.signal("paid")
        return await bill(total)

    run = graft.signal_with_start(checkout, "paid", id="early", params={"total": Decimal("9.50")})
    until_sync(lambda: run.status() == "waiting")
    with pytest.raises(TimeoutError):
        run.result(timeout=0.2)
    with app:
        assert run.result() == Receipt(Decimal("9.50"))


def test_calls_without_a_location_find_an_entered_app(app, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    @app.flow
    def invoice(total: Decimal):
        return bill(total)

    @task
    def look_up(id: str) -> Receipt:
        return graft.get_run(id).result()

    @app.flow
    async def audit(id: str):
        return await look_up(id)

    with app:
        expected = Receipt(Decimal(3))
        assert graft.run("invoice", {"total": Decimal(3)}, id="by-name") == expected
        assert graft.get_run("by-name").result() == expected
        assert audit("by-name") == expected
        with pytest.raises(UsageError, match="takes no `executor`"):
            graft.run(invoice, {"total": 1}, executor="process")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.release
def test_an_explicit_location_wins_and_an_ambiguous_id_is_refused(app, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    @app.flow
    async def order():
        return "done"

    try:
        with app:
            elsewhere = graft.start(order, id="twice", data=".graft")
            with pytest.raises(UnknownRun):
                graft.get_run("twice", order)
            assert graft.run(order, id="twice") == "done"
            with pytest.raises(UsageError, match=r"there is a run twice in .* and in "):
                graft.get_run("twice")
            assert elsewhere.status() != "succeeded"
    finally:
        release_directory(tmp_path / ".graft")


def test_an_existing_id_is_compared_by_flow_name_and_given_params(app, shared_data):
    @app.flow
    async def order(item: str, count: int = 1):
        return item, count

    @app.flow
    async def refund(item: str): ...

    with app:
        assert graft.run(order, {"item": "mug", "count": 2}, id="same") == ("mug", 2)

    edited = graft.App("shop", data=shared_data, release="edited")

    @edited.flow(name="order", timeout="1h")
    async def new_order(item: str, count: int = 5, gift: bool = False):
        return "never"

    assert graft.run(new_order, {"item": "mug"}, id="same") == ("mug", 2)
    for flow, params in [(new_order, {"item": "mug", "count": 5}), (refund, {"item": "mug"})]:
        with pytest.raises(RunConflict, match="choose another `id`"):
            graft.run(flow, params, id="same")
    with pytest.raises(InvalidParams):
        graft.run(new_order, {"colour": "red"}, id="same")


def test_a_whole_float_is_the_same_param_however_it_is_written(app):
    @app.flow
    async def weigh(kilos: float, parts: list[float]):
        return kilos

    with app:
        graft.run(weigh, {"kilos": 4, "parts": [1.0, 3]}, id="whole")
        assert graft.run(weigh, {"kilos": 4.0, "parts": [1, 3.0]}, id="whole") == 4
        with pytest.raises(RunConflict):
            graft.run(weigh, {"kilos": 4.5, "parts": [1, 3]}, id="whole")


def test_a_failure_is_logged_once_and_a_retry_keeps_recorded_calls(app, caplog, capfd):
    calls = []

    @task
    def reserve() -> None:
        calls.append("reserve")

    @task
    def charge() -> str:
        logging.getLogger("shop").warning("charging")
        calls.append("charge")
        if calls.count("charge") == 1:
            raise ValueError("the card processor is down")
        return "paid"

    @app.flow
    async def order():
        await reserve()
        return await charge()

    with app:
        run = graft.start(order)
        with pytest.raises(graft.RunFailed, match="card processor"):
            run.result()
        assert caplog.messages.count("charging") == 1
        assert any(record.exc_info and record.exc_info[0] is ValueError for record in caplog.records)
        run.retry()
        assert run.result() == "paid"
    assert calls == ["reserve", "charge", "charge"]
    assert "charging" not in capfd.readouterr().err


def test_entering_reports_a_refusal(app, shared_data):
    other = graft.App("rival", data=shared_data)
    for owner in (app, other):

        @owner.flow
        async def contested(): ...

    with app, pytest.raises(GraftError, match="already deployed by the app shop"), other:
        pass


def test_schedules_fire(app):
    fired = threading.Event()

    @task
    def note() -> None:
        fired.set()

    @app.flow(schedules=[{"every": "1s"}])
    async def sweep():
        await note()

    with app:
        until_sync(fired.is_set)
