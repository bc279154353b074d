"""Calls of the library outlast the gaps between an app's workers, and a release that cannot replay their run."""

import os
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

import graft
from graft.cli import main
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

pytestmark = pytest.mark.slow


def release_of_shop(data, release, signal):
    app = graft.App("shop", data=data, release=release)

    @app.flow
    async def order() -> str:
        await graft.signal(signal)
        await graft.approval("ship it?")
        return "shipped"

    return app, order


def test_result_waits_for_a_worker_and_for_the_fix(shared_data, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    good, order = release_of_shop(shared_data, "good", "paid")
    bad, _ = release_of_shop(shared_data, "bad", "renamed")
    fix, _ = release_of_shop(shared_data, "fix", "paid")
    notices = []

    def output_of(*arguments):
        main([*arguments, "--data", str(shared_data)])
        return " ".join(capsys.readouterr().out.split())

    def see(text):
        until_sync(lambda: notices.append(capsys.readouterr().err) or text in "".join(notices) or result.done())
        assert not result.done(), result.result()

    with good:
        run = graft.start(order)
        until_sync(lambda: "signal: paid" in output_of("show", run.id))
        assert f":{os.getpid()} shop good " in output_of("status")

    with ThreadPoolExecutor() as threads:
        run.signal("paid")
        result = threads.submit(run.result, timeout=DEFAULT_TIMEOUT_SECONDS)
        see("no worker of the app shop, release good, is connected; start a process that enters the app")
        with bad:
            see("release bad cannot continue it")
        with fix:
            run.approve()
            assert result.result() == "shipped"


def test_approve_waits_for_the_first_worker(shared_data):
    app, order = release_of_shop(shared_data, "late", "paid")
    run = graft.signal_with_start(order, "paid", id="early")
    with ThreadPoolExecutor() as threads:
        until_sync(lambda: run.status() == "waiting")
        approval = threads.submit(run.approve)
        wait([approval], timeout=0.3)  # It must not give up.
        with app:
            approval.result()
            assert run.result() == "shipped"
