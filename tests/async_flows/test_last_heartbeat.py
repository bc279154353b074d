"""The value of a heartbeat, from which the next attempt of a step resumes."""

from typing import Annotated

import pytest
import trio

from graft import Param, Retry, flow, task
from graft.engine.driver.orchestrator import Orchestrator
from graft.programs.dag_builder import inspection
from graft.testing import play
from graft.worker.heartbeat import MAX_VALUE_BYTES
from graft.worker.logs.store import StepLog
from graft_dsl.compiler import compile_documents
from graft_dsl.python.builder import build_object
from tests.async_flows.sites import local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.test_interaction import allow_secret_params
from tests.support.waiting import pause, until

# ruff: noqa: F811

AT_ONCE = Retry(4, initial="1ms")


@task(heartbeat="1h", retry=AT_ONCE)
def copy(ctx, name: str = "rows"):
    """Advance in the first and third attempts. The second sends no value."""
    position = ctx.last_heartbeat or {"name": name, "seen": []}
    if ctx.attempt == 4:
        return position
    if ctx.attempt != 2:
        position["seen"].append(ctx.attempt)
        ctx.heartbeat(position)
        position["seen"].append("not reported")
    ctx.heartbeat()
    raise ConnectionError


@flow
async def copies():
    return [await copy(), await copy("again")]


COPIED = [{"name": "rows", "seen": [1, 3]}, {"name": "again", "seen": [1, 3]}]


async def test_a_retry_reads_the_last_value_of_its_own_step(site):
    assert await site.run(copies) == COPIED


def test_play_passes_the_value_to_a_retry():
    assert play(copies, real=True).result() == COPIED


def test_play_passes_the_value_of_a_mock_that_times_out():
    @task(heartbeat="1h", timeout="1m", retry=Retry(2))
    def slow(ctx): ...

    @flow
    async def times_out():
        await slow()

    seen = []

    def mock(ctx):
        seen.append(ctx.last_heartbeat)
        ctx.heartbeat(7)

    assert play(times_out, mock={slow: {"returns": mock, "latency": "2m"}}).errors == ("timeout",)
    assert seen == [None, 7]


@task(heartbeat="1h", retry=AT_ONCE)
async def every_item_fails(ctx, item: int):
    if ctx.attempt == 1:
        assert ctx.last_heartbeat is None
        ctx.heartbeat(item)
        await probe.gates["fail"].wait()
        raise ConnectionError
    return ctx.last_heartbeat


@flow
def mapped():
    return every_item_fails.map([0, 1, 2, 3])


async def test_map_items_that_start_together_get_their_own_values(local):
    await local.start(mapped)
    await local.reach("every_item_fails[3]", "running")
    await local.runs.pause("r")
    probe.open("fail")
    await until(lambda: "running" not in [local.statuses()[f"every_item_fails[{item}]"] for item in range(4)])
    await pause(1)
    await local.runs.resume("r")
    assert await local.result() == [0, 1, 2, 3]


@task(heartbeat="1h", retry=Retry(2, initial="1ms"))
async def always_fails(ctx):
    probe.calls.append(ctx.last_heartbeat)
    ctx.heartbeat(len(probe.calls))
    raise ConnectionError


@flow
async def fails():
    await always_fails()


async def test_a_retry_of_the_run_starts_without_a_value(local):
    await local.fail(fails)
    await local.runs.retry("r")
    await local.end()
    assert probe.calls == [None, 1, None, 3]


@task(heartbeat="1h", retry=AT_ONCE)
async def resumes(ctx, limit: int = 1):
    probe.calls.append((limit, ctx.last_heartbeat))
    if ctx.attempt > 1:
        return ctx.last_heartbeat
    ctx.heartbeat(f"half of {limit}")
    await probe.gates["fail"].wait()
    raise ConnectionError


@flow(name="edited")
def before_edit():
    return resumes(1)


@flow(name="edited")
def after_edit():
    return resumes(2)


async def test_an_attempt_from_before_an_upgrade_leaves_no_value(local):
    await local.start(before_edit)
    await until(lambda: probe.calls)
    documents = build_object(after_edit, local.base, inspection())
    await local.runs.upgrade("r", compile_documents(documents, local.base, allow_outside=True).plan)
    await until(lambda: len(probe.calls) == 2)
    probe.open("fail")
    await local.result()
    assert probe.calls == [(1, None), (2, None), (2, "half of 2")]


@flow
async def backs_off():
    return await resumes(retry=Retry(2, initial="5s", jitter=False))


async def test_the_value_survives_a_crash_during_the_backoff(site):
    probe.open("fail")
    await site.start(backs_off)
    await site.reach("resumes", "backing_off")
    await site.crash()
    assert await site.result() == "half of 1"


@task(heartbeat="1h", retry=AT_ONCE)
async def hangs(ctx):
    if ctx.attempt > 1:
        return ctx.last_heartbeat
    for row in range(1000):
        ctx.heartbeat(row)
    await trio.sleep_forever()


@flow
async def stopped(option: str):
    return await hangs(**{option: "5s"})


@pytest.mark.parametrize("option", ["timeout", "heartbeat"])
async def test_a_stopped_attempt_leaves_its_value_in_one_log_entry(local, monkeypatch, option):
    commands = []
    apply = Orchestrator.apply

    def recording_apply(self, index, command):
        commands.append(command)
        return apply(self, index, command)

    monkeypatch.setattr(Orchestrator, "apply", recording_apply)
    assert await local.run(stopped, option=option) == 999
    assert [command.status for command in commands if getattr(command, "heartbeat", None)] == ["timed_out"]
    assert len(commands) < 50


@task(heartbeat="1h", retry=AT_ONCE)
def reports(ctx, kind: str, token: str):
    if ctx.attempt > 1:
        return ctx.last_heartbeat
    ctx.heartbeat("earlier")
    ctx.heartbeat({"large": "x" * MAX_VALUE_BYTES, "object": object(), "secret": {"url": f"/{token}"}}[kind])
    raise ConnectionError


@flow
async def refused(kind: str, token: Annotated[str, Param(secret=True)]):
    return await reports(kind, token)


@pytest.mark.parametrize(
    ("kind", "problem"),
    [("large", "has 4098 bytes, and the limit is 4096"), ("object", "cannot be stored as JSON"), ("secret", "secret")],
)
async def test_a_value_that_cannot_be_kept_leaves_the_earlier_one(local, monkeypatch, kind, problem):
    notes = []
    monkeypatch.setattr(StepLog, "note", lambda log, text, *_: notes.append(text))
    allow_secret_params(local)
    assert await local.run(refused, kind=kind, token="a-long-secret-token") == "earlier"
    log = " ".join(notes)
    assert problem in log
    assert "so a retry gets an earlier value or None" in log


@task
def unmonitored(ctx):
    return ctx.last_heartbeat


@flow
async def lacks_option():
    return await unmonitored()


async def test_reading_the_value_without_the_option_warns(local):
    assert await local.run(lacks_option) is None
    assert "is always None without the step option `heartbeat`" in local.steps()["unmonitored"].reason
