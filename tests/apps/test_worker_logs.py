"""The log records of an app's tasks, and those with which Graft reports their failures."""

from __future__ import annotations

import asyncio
import copy
import io
import logging
import os
import sys
import traceback
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from graft.plan import DeclaredSecret
from graft.plan.actions import PythonAction, RunAction
from graft.plan.apps import AppRelease
from graft.plan.records import Retry
from tests.apps.worker_bench import open_app_bench
from tests.support.attempts import value

logger = logging.getLogger("shop")


def logs():
    logger.warning("charged %d", 5)
    logging.makeLogRecord({"msg": "from a socket"})


async def logs_on_loop():
    logs()


def declines():
    raise ValueError("declined")


async def hangs():
    await asyncio.Event().wait()


def leaks():
    raise ValueError(f"bad token {os.environ['SHOP_TOKEN']}") from KeyError(os.environ["SHOP_TOKEN"])


def failures(caplog):
    return [record for record in caplog.records if record.name == "graft.app"]


@pytest.mark.parametrize("function", [logs, logs_on_loop])
async def test_a_record_reaches_the_apps_handlers_and_the_steps_log(tmp_path, caplog, function):
    handlers = list(logging.root.handlers)
    async with open_app_bench(tmp_path) as bench, open_app_bench(tmp_path / "other"):
        assert logging.root.handlers == handlers
        value(await bench.step(function))
        logger.warning("outside")
    assert caplog.messages == ["charged 5", "outside"]
    assert bench.log() == ["log WARNING:shop:charged 5"]


def mask(record):
    record.args = (0,)
    return True


def mask_copy(record):
    record = copy.copy(record)
    mask(record)
    return record


@pytest.mark.parametrize("masking", [mask, mask_copy])
@pytest.mark.parametrize("owner", ["logger", "handler"])
async def test_the_steps_log_gets_a_record_as_the_filters_have_left_it(tmp_path, monkeypatch, owner, masking):
    seen = []
    copying = logging.StreamHandler(io.StringIO())
    copying.addFilter(copy.copy)
    handler = logging.StreamHandler(io.StringIO())
    monkeypatch.setattr(logger, "handlers", [copying, handler])
    monkeypatch.setattr(logger if owner == "logger" else handler, "filters", [lambda _: seen.append(1) or 1, masking])
    async with open_app_bench(tmp_path) as bench:
        value(await bench.step(logs))
    assert bench.log() == ["log WARNING:shop:charged 0"]
    assert seen == [1]


async def test_leaving_restores_logging_but_keeps_a_later_patch(tmp_path, monkeypatch):
    original = logging.Logger.callHandlers
    monkeypatch.setattr(logging.Logger, "callHandlers", original)
    async with open_app_bench(tmp_path):
        pass
    assert logging.Logger.callHandlers is original
    async with open_app_bench(tmp_path):
        chained = logging.Logger.callHandlers

        def later(*args):
            return chained(*args)

        logging.Logger.callHandlers = later
    assert logging.Logger.callHandlers is later


async def test_only_a_final_failure_is_an_error(tmp_path, caplog):
    async with open_app_bench(tmp_path) as bench:
        await bench.step(declines, retry=Retry(2), attempt=1)
        await bench.step(declines, retry=Retry(2), attempt=2)
        await bench.step(declines, retry=Retry(2, never=("python.ValueError",)))
        await bench.do(RunAction("exit 3"))
        removed = bench.assign(PythonAction(f"{__name__}:removed", role="call"), retry=Retry(2))
        await bench.start(replace(removed, app=AppRelease("shop", "r1"))).wait()
    records = failures(caplog)
    assert [record.levelname for record in records] == ["WARNING", "ERROR", "ERROR", "ERROR", "ERROR"]
    assert records[1].getMessage() == "The step step failed in run r1: ValueError: declined"
    assert [frame.name for frame in traceback.extract_tb(records[1].exc_info[2])] == ["declines"]
    assert "release r1 cannot continue" in records[4].getMessage()


async def test_a_failure_that_goes_to_an_async_flow_is_a_warning_unless_the_step_parks(tmp_path, caplog):
    async with open_app_bench(tmp_path) as bench:
        for options in ({}, {"retry": Retry(1, then="pause")}):
            await bench.step(declines, is_awaited=True, **options)
        await bench.step(hangs, is_awaited=True, effect="once", timeout_ms=1)
        await bench.step(f"{__name__}:removed", is_awaited=True)
    assert [record.levelname for record in failures(caplog)] == ["WARNING", "ERROR", "ERROR", "ERROR"]


async def test_secrets_stay_out_of_a_logged_failure(tmp_path, caplog, monkeypatch):
    monkeypatch.setenv("SHOP_TOKEN", "hunter2-hunter2")
    async with open_app_bench(tmp_path) as bench:
        bench.secrets["token"] = DeclaredSecret("token", "env", "SHOP_TOKEN")
        await bench.step(leaks)
    (record,) = failures(caplog)
    _, exception, frames = record.exc_info
    assert (repr(exception), exception.__cause__, frames) == ("ValueError('bad token ***')", None, None)
    assert "in leaks" in caplog.text
    assert "hunter2" not in caplog.text + str(record.args)


@pytest.mark.parametrize(("integration", "expected"), [(None, ["ValueError", "error"]), (object(), [])])
async def test_sentry_gets_errors_unless_its_logging_integration_does(tmp_path, monkeypatch, integration, expected):
    events = []
    sentry = SimpleNamespace(
        get_client=lambda: SimpleNamespace(get_integration={"logging": integration}.get),
        capture_exception=lambda info: events.append(info[0].__name__),
        capture_message=lambda message, level: events.append(level),
    )
    monkeypatch.setitem(sys.modules, "sentry_sdk", sentry)
    async with open_app_bench(tmp_path) as bench:
        await bench.step(declines, retry=Retry(2))
        await bench.step(declines)
        await bench.do(RunAction("exit 3"))
    assert events == expected
