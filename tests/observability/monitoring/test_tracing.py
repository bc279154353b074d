"""Traces of a single member, through the real OTLP exporter."""

import os
import sys
from collections import Counter

import pytest

from graft.config import load
from graft.errors import InvalidConfig, UsageError
from graft.member.server.monitoring import trace_export as tracing
from graft.member.server.monitoring.monitor import Monitor
from graft.member.server.monitoring.trace_export import DROPPED
from graft.use_cases.flows.loading import compile_flow
from tests.member.server.harness import Field, steady_members  # noqa: F401
from tests.support.http_server import answer, open_server
from tests.support.plugins import install_plugins
from tests.support.servers import plan_of
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until

STEPS = """
import asyncio, subprocess
from opentelemetry import propagate

def current():
    headers = {}
    propagate.inject(headers)
    return headers["traceparent"]

def threaded(ctx):
    assert current() == ctx.traceparent == subprocess.getoutput("echo $TRACEPARENT")
    return current()

async def awaited():
    await asyncio.sleep(0)
    return current()
"""
CONTEXTS = """
graft = 1
name = "contexts"
[nodes]
command = { run = "echo $TRACEPARENT", for_each = [1, 2] }
custom = { run = "echo $TRACEPARENT", env = { TRACEPARENT = "mine" } }
request = { http = { url = "URL/" } }
thread = { python = "traced_steps:threaded" }
process = { python = "traced_steps:threaded", effect = "once" }
coroutine = { python = "traced_steps:awaited" }
job = { python = "traced_steps:threaded", executor = "detached" }
"""
ORDERS = """
graft = 1
name = "orders"
[nodes.book]
run = "true"
undo = { run = "true" }
[nodes.pack]
needs = ["book"]
for_each = ["a"]
run = "echo $TRACEPARENT >> seen; test -e fixed"
retry = { attempts = 2, initial = "1ms", on = ["exit.1"], then = "fail" }
"""
ORDERS_TREE = """\
run orders failed
  .undo
    book.undo
      attempt
  book
    attempt
  pack failed
    pack[] exit.1
      attempt exit.1
      attempt exit.1
  retry orders
    book
      attempt
    pack
      pack[]
        attempt
"""
ECHO = 'graft = 1\nname = "echo"\n[nodes.echo]\nrun = "echo x$TRACEPARENT"'


async def run_flow(client, text, base):
    return await client.wait(await client.start(plan_of(text, base), base=base))


@pytest.mark.release
@pytest.mark.slow
async def test_every_kind_of_step_receives_its_attempt_span(tmp_path, collector, monkeypatch):
    for directory in install_plugins(tmp_path / "plugins").split(os.pathsep):
        monkeypatch.syspath_prepend(directory)
    (tmp_path / "traced_steps.py").write_text(STEPS)
    field = Field(tmp_path, "a")
    settings = {"tracing.endpoint": collector.url, "executors": {"detached": {"type": "detached"}}}
    async with open_server() as server, field.open("a", "a", **settings), field.client() as client:
        server.answers["/"] = answer(body=b"{}")
        run = await run_flow(client, CONTEXTS.replace("URL", server.url), tmp_path)
        assert run.status == "succeeded", run
        await until(lambda: collector.named("run contexts"))
        for step in ("command[0]", "command[1]", "thread", "process", "coroutine", "job"):
            assert collector.traceparents(step) == [await client.output(run.run_id, step)]
        assert collector.traceparents("request") == [server.received[0].headers["traceparent"]]
        assert await client.output(run.run_id, "custom") == "mine"


async def test_retries_undo_and_upgrade_share_one_trace(tmp_path, collector):
    field = Field(tmp_path, "a")
    async with field.open("a", "a", **{"tracing.endpoint": collector.url}), field.client() as client:
        run = await run_flow(client, ORDERS, tmp_path)
        await client.upgrade(run.run_id, plan_of(ORDERS.replace("; test -e fixed", ""), tmp_path))
        await until(lambda: collector.named("retry orders"))
    assert collector.tree(collector.named("run orders")) == ORDERS_TREE.splitlines()
    assert len(collector.spans) == len(ORDERS_TREE.splitlines())
    assert collector.traceparents("pack[0]") == (tmp_path / "seen").read_text().split()


async def test_rejected_trace_is_counted_once_and_export_continues(tmp_path, collector, monkeypatch):
    monkeypatch.setattr(tracing, "BATCH_SPANS", 16)
    wide = f'graft = 1\nname = "wide"\n[nodes.nap]\nsleep = "1ms"\nfor_each = {list(range(25))}'
    field, collector.status = Field(tmp_path, "a"), 400
    async with field.open("a", "a", **{"tracing.endpoint": collector.url}) as serving, field.client() as client:
        await run_flow(client, wide, tmp_path)
        await until(lambda: serving.monitor.snapshot()[1].totals[DROPPED][()])
        collector.status, collector.spans = 200, []
        await run_flow(client, wide, tmp_path)
        root = await until(lambda: collector.named("run wide"))
    assert collector.tree(root) == ["run wide", "  nap", *["    nap[]"] * 25]
    assert serving.monitor.snapshot()[1].totals[DROPPED][()] == 1


async def test_unsampled_run_is_not_exported(tmp_path, collector):
    field, settings = Field(tmp_path, "a"), {"tracing.endpoint": collector.url, "tracing.sample_ratio": 0}
    async with field.open("a", "a", **settings), field.client() as client:
        run = await run_flow(client, ECHO, tmp_path)
        assert (await client.output(run.run_id, "echo")).endswith("-00")
    assert collector.spans == []


def test_missing_extra_is_named(monkeypatch, collector):
    monkeypatch.setitem(sys.modules, "graft.member.server.monitoring.otlp", None)
    with pytest.raises(UsageError, match="needs OpenTelemetry"):
        Monitor(load(flags={"tracing.endpoint": collector.url}).settings)


def test_endpoint_needs_a_path(collector):
    with pytest.raises(InvalidConfig, match="a URL with a path"):
        load(flags={"tracing.endpoint": collector.url.removesuffix("/v1/traces")})


RESTARTING = """
import graft

@graft.task
def work() -> None: ...

@graft.flow
async def inner() -> None:
    await work()

@graft.flow
async def twice(again: bool = True) -> None:
    await work()
    await work()
    await graft.sleep("1ms")
    await inner()
    if again:
        graft.restart(again=False)
"""


@pytest.mark.release
async def test_steps_before_a_restart_keep_their_names(tmp_path, collector):
    (tmp_path / "restarting.py").write_text(RESTARTING)
    plan = compile_flow(f"{tmp_path}/restarting.py:twice").plan
    field = Field(tmp_path, "a")
    async with field.open("a", "a", **{"tracing.endpoint": collector.url}), field.client() as client:
        await client.wait(await client.start(plan, base=tmp_path))
        root = await until(lambda: collector.named("run twice"))
    names = Counter(line.strip() for line in collector.tree(root))
    assert (names["call"], names["work"], names["sleep"], names["inner"]) == (0, 6, 2, 2)
