"""The `errors` of a Django task's result."""

import logging
import threading

import pytest
import trio

import graft
from graft import Retry
from graft.usercode.context import Context
from tests.apps.attached import finished
from tests.apps.interfaces import open_cluster
from tests.support.waiting import until

pytestmark = pytest.mark.parametrize("interface", ["django_tasks", "django.tasks"], indirect=True)

RETRY = Retry(3, initial="1ms")
seen = []
released = threading.Event()


class Bounced(Exception):
    pass


def send(context, successes=(), text="cannot send"):
    seen.append(context.task_result.errors)
    if len(seen) not in successes:
        try:
            {}["address"]
        except KeyError as error:
            raise Bounced(f"{text} {len(seen)}") from error


def returns_an_object():
    return object()


def raises_a_type_error():
    raise TypeError("not yet")


def hangs():
    released.wait()


def renamed(other):
    pass


@pytest.fixture(autouse=True)
def _reset():
    seen.clear()
    released.clear()
    yield
    released.set()


async def task_result(interface, run_id):
    return await trio.to_thread.run_sync(lambda: interface.framework.task_backends["default"].get_result(run_id))


async def final_result(interface, cluster, run_id):
    await until(lambda: finished(cluster.client, run_id))
    return await task_result(interface, run_id)


async def test_each_failed_execution_has_an_error_with_its_cause(tmp_path, interface):
    async with open_cluster(tmp_path, interface) as cluster:
        await cluster.work("r1", interface.app_with(send, retry=RETRY))
        run = await cluster.send(successes=[5])
        failed = await final_result(interface, cluster, run)
        assert (failed.status, failed.attempts) == ("FAILED", 3)
        await cluster.client.retry(run)
        succeeded = await final_result(interface, cluster, run)

    assert succeeded.status == "SUCCESSFUL"
    assert len(succeeded.errors) == 4
    assert failed.errors == succeeded.errors[:3]
    assert seen == [succeeded.errors[:count] for count in range(5)]
    for number, error in enumerate(succeeded.errors, 1):
        assert error.exception_class is Bounced
        assert error.traceback.startswith("Traceback (most recent call last):")
        assert "KeyError: 'address'\n\nThe above exception was the direct cause" in error.traceback
        assert error.traceback.endswith(f"Bounced: cannot send {number}\n")


@pytest.mark.parametrize(
    ("function", "on", "attempts"),
    [
        (returns_an_object, ["*"], 1),
        (returns_an_object, ["*", "output_schema"], 2),
        (returns_an_object, ["python.TypeError"], 2),
        (raises_a_type_error, ["*"], 2),
    ],
)
async def test_a_result_that_cannot_be_stored_is_retried_only_by_name(tmp_path, interface, function, on, attempts):
    async with open_cluster(tmp_path, interface) as cluster:
        await cluster.work("r1", interface.app_with(function, retry=Retry(2, initial="1ms", on=on)))
        run = await cluster.send()
        result = await final_result(interface, cluster, run)
        view = await finished(cluster.client, run)
    assert (result.status, result.attempts) == ("FAILED", attempts)
    assert [error.exception_class for error in result.errors] == [TypeError] * attempts
    assert ('`on = ["*", "python.TypeError"]`' in view.error.detail) == (attempts == 1)


@pytest.fixture
def no_logging():
    """Drop log records, because pytest-xdist crashes on a captured one with a lone surrogate."""
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.usefixtures("no_logging")
async def test_a_waiting_task_has_its_errors_and_a_cancellation_adds_one(tmp_path, interface):
    async with open_cluster(tmp_path, interface) as cluster:
        await cluster.work("r1", interface.app_with(send, retry=Retry(2, initial="1h", max="1h")))
        # The traceback is too large for a chunk, and cannot be encoded.
        run = await cluster.send(text="\udc80\x00\N{SNOWMAN}" * 20_000)

        async def with_errors():
            result = await task_result(interface, run)
            return result if result.errors else None

        await until(with_errors)
        # That result may have read its status just before the failure, and its errors just after it.
        waiting = await task_result(interface, run)
        assert waiting.status == "READY"
        assert "characters omitted" in waiting.errors[0].traceback
        await cluster.client.cancel(run)
        result = await final_result(interface, cluster, run)
        assert [error.exception_class for error in result.errors] == [Bounced, graft.RunFailed]
        assert result.errors[1].traceback.startswith("cancelled by ")


async def test_the_result_of_a_dropped_task_names_another_way_to_read_it(tmp_path, interface):
    async with open_cluster(tmp_path, interface) as cluster:
        await cluster.register("r1", interface.app_with(send))
        run = await cluster.send()
        interface.app_with(renamed, name="renamed")
        with pytest.raises(ImportError, match=rf"`mail_release.send`.*graft.get_run\('{run}'\)"):
            await task_result(interface, run)


async def test_each_timeout_is_an_error(tmp_path, interface):
    async with open_cluster(tmp_path, interface) as cluster:
        app = interface.app_with(hangs, retry=Retry(2, initial="1ms"), timeout="50ms")
        await cluster.work("r1", app, grace_ms=1)
        run = await cluster.send()

        async def has_timed_out():
            return (await task_result(interface, run)).errors

        await until(has_timed_out)
        released.set()
        result = await final_result(interface, cluster, run)
        assert len(result.errors) == result.attempts - (result.status == "SUCCESSFUL")
        for error in result.errors:
            assert error.exception_class is graft.RunFailed
            assert "timed out" in error.traceback


@pytest.mark.parametrize("old_attempts", [(1,), (2, 3)])
async def test_the_failures_on_an_older_worker_keep_their_places(tmp_path, monkeypatch, interface, old_attempts):
    emit = Context.emit
    monkeypatch.setattr(Context, "emit", lambda ctx, chunk: ctx.attempt in old_attempts or emit(ctx, chunk))
    async with open_cluster(tmp_path, interface) as cluster:
        await cluster.work("r1", interface.app_with(send, retry=RETRY))
        result = await final_result(interface, cluster, await cluster.send())
    assert len(result.errors) == 3
    for number, error in enumerate(result.errors, 1):
        assert f"cannot send {number}" in error.traceback
        assert error.traceback.startswith("Traceback") == (number not in old_attempts)
    assert result.errors[-1].exception_class is Bounced
    assert "KeyError" in result.errors[-1].traceback


async def test_a_parked_task_is_ready_and_has_had_no_attempt(tmp_path, interface):
    async with open_cluster(tmp_path, interface) as cluster:
        await cluster.work("r1", interface.app_with(renamed))
        run = await cluster.send(successes=[1])
        await until(cluster.client.inbox)
        result = await task_result(interface, run)
        assert (result.status, result.attempts, result.errors, result.started_at) == ("READY", 0, [], None)

        # A fix that makes no new release needs a command.
        interface.app_with(send)
        await cluster.client.retry(run)
        result = await final_result(interface, cluster, run)
        assert (result.status, result.attempts, result.errors) == ("SUCCESSFUL", 1, [])
