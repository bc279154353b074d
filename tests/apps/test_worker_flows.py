"""Whole flows on the worker of an app: every kind of step is a call in this process."""

from __future__ import annotations

import asyncio
import logging
import socket
import threading
import traceback
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
from pydantic import PositiveInt

import graft
from graft import Retry, RunFailed, flow, task
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

step_name = ContextVar("step_name", default="")


def test_every_kind_of_step_runs_here_inside_around_step():
    app = graft.App("shop", release="r1")
    seen = []
    paid = threading.Event()

    @dataclass
    class Receipt:
        count: int

    @app.around_step
    @contextmanager
    def named(ctx):
        step_name.set(ctx.step)
        yield

    def note(what):
        seen.append((what, bool(step_name.get())))

    @task
    def reserve(count):
        note("task")
        return Receipt(count)

    def release(receipt):
        note(f"undo {receipt.count}")

    def was_paid():
        note("check")
        return "paid" if paid.is_set() else False

    @task(effect="once", check=was_paid, check_delay=0, heartbeat="50ms")
    def pay(ctx):
        until_sync(lambda: ctx.is_stopped)
        paid.set()

    async def fetch():
        note("awaited by a closure")

    def alert():
        note("hook")

    @flow
    def dag(count: PositiveInt):
        return reserve(count)

    @flow
    async def inner(count):
        return await reserve(count)

    @app.flow(on={"failure": {"python": alert}})
    async def order(count: PositiveInt):
        assert await inner(count) == Receipt(count)
        await dag(count)
        await graft.step("sync", lambda: note("closure"))
        await graft.step("async", fetch)
        await graft.step("mixed", lambda: fetch())
        await reserve(count).undo(release)
        raise ValueError(await pay())

    with app.testing():
        with pytest.raises(RunFailed, match="ValueError: paid"):
            graft.run(order, {"count": 2})
        until_sync(lambda: ("hook", True) in seen)
    expected = ["task", "task", "closure", *["awaited by a closure"] * 2, "task", "check", "undo 2", "hook"]
    assert seen == [(what, True) for what in expected]


def logged_failures(caplog, order, way):
    """Run a flow that fails, and return the levels and titles of Graft's records."""
    caplog.clear()
    with pytest.raises(graft.RunBlocked if way in ("undo", "executor") else RunFailed):
        graft.run(order, {"way": way})
    records = [record for record in caplog.records if record.name == "graft.app"]
    return [(record.levelno, record.args["title"]) for record in records]


def test_a_failure_that_no_flow_catches_is_one_error_with_the_tasks_frames(caplog):
    app = graft.App("shop", release="r1")

    @task
    def charge():
        raise ValueError("declined")

    @flow
    def traced():
        charge()

    @flow
    async def charging():
        await charge()

    @task
    def reserve():
        pass

    @task
    def refund():
        raise RuntimeError("no refund")

    @app.flow
    async def order(way: str):
        if way == "task":
            await charge()
        elif way == "def sub-flow":
            await traced()
        elif way == "sub-flow of a task":
            await charging()
        elif way == "undo":
            await reserve().undo(refund)
            raise OSError("own")

    logged = partial(logged_failures, caplog, order)
    warning = (logging.WARNING, "ValueError: declined")
    error = (logging.ERROR, "ValueError: declined")
    with app.testing():
        assert logged("task") == [warning, error]
        frames = traceback.extract_tb(caplog.records[-1].exc_info[2])
        assert [(frame.name, frame.line) for frame in frames] == [
            ("order", "await charge()"),
            ("charge", 'raise ValueError("declined")'),
        ]
        assert logged("def sub-flow") == [error]
        assert logged("sub-flow of a task") == [warning, error]
        assert logged("undo") == [(logging.ERROR, "OSError: own"), (logging.ERROR, "RuntimeError: no refund")]


def test_a_failure_is_logged_once(caplog):
    app = graft.App("shop", release="r1")

    @task(retry=Retry(2, initial="1ms"))
    def charge():
        raise ValueError("declined")

    @task(timeout="1ms")
    async def hang():
        await asyncio.Event().wait()

    @task(executor="process")
    def isolated():
        pass

    @flow
    async def inner():
        raise KeyError("inner")

    @app.flow
    async def order(way: str):
        if way == "task":
            await charge()
        elif way == "timeout":
            await hang()
        elif way == "sub-flow":
            await inner()
        elif way == "signal":
            await graft.signal("never", timeout="1ms")
        elif way == "executor":
            await isolated()
        elif way == "network":
            with socket.socket() as listener:
                listener.bind(("127.0.0.1", 0))
        with suppress(ValueError):
            await charge()
        raise OSError("own")

    logged = partial(logged_failures, caplog, order)
    declined = [(logging.WARNING, "ValueError: declined")] * 2
    error = (logging.ERROR, "ValueError: declined")
    with app.testing():
        assert logged("task") == [*declined, error]
        assert logged("own") == [*declined, (logging.ERROR, "OSError: own")]
        assert caplog.records[-1].exc_info[0] is OSError
        assert logged("timeout") == [(level, "timed out after 0.001 s") for level in (logging.WARNING, logging.ERROR)]
        assert logged("sub-flow") == [(logging.ERROR, "KeyError: no key 'inner'")]
        assert [level for level, _ in logged("signal")] == [logging.ERROR]
        for way, problem in [("executor", "`isolated` cannot have `executor`"), ("network", "cannot use the network")]:
            ((level, title),) = logged(way)
            assert level == logging.ERROR
            assert problem in title


@pytest.mark.slow
def test_a_run_survives_a_release_that_moves_its_flow_and_drops_a_param(shared_data):
    old = graft.App("shop", release="r1", data=shared_data)
    new = graft.App("shop", release="r2", data=shared_data)

    @old.flow(name="order")
    async def before(count: PositiveInt, coupon: PositiveInt):
        await graft.signal("go")

    @new.flow(name="order")
    async def after(count: PositiveInt):
        await graft.signal("go")
        return f"{count} EUR"

    with old:
        run = graft.start(before, {"count": 2, "coupon": 5})
    with new:
        run.signal("go")
        assert run.result(DEFAULT_TIMEOUT_SECONDS) == "2 EUR"


@pytest.mark.release
@pytest.mark.slow
def test_a_cache_with_an_explicit_key_reuses_results():
    app = graft.App("shop", release="r1")
    calls = []

    @task(cache={"ttl": "1h", "key": ["inputs"]})
    def rate(currency):
        calls.append(currency)
        return len(calls)

    @app.flow
    async def convert(currency: str):
        return await rate(currency)

    with app.testing():
        assert [graft.run(convert, {"currency": currency}) for currency in ("EUR", "USD", "EUR")] == [1, 2, 1]


@pytest.mark.slow
@pytest.mark.unforked
@pytest.mark.release
def test_the_process_is_left_as_it_was(project):
    finished = project.python(Path(__file__).with_name("untouched_process.py").read_text())
    # These observe the effects of a flow's function.
    watchers = ["SSLSocket.send", "SSLSocket.write", "audit hooks", "gc callbacks", "import hooks", "socket.sendfile"]
    assert finished.stdout == f"changed before an async flow: []\nprinted by a task\nchanged: {watchers}\n"
