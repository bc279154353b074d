"""Computed signal names, and the warning for a name that several sub-flows wait for."""

import asyncio
import shlex
from uuid import UUID

import pytest

import graft
from graft import approval, flow, signal
from graft.api import operations
from graft.cli.render.run_details import head_lines
from graft.errors import InvalidFlow, UsageError
from graft.plan.calls import contested_signal_warning, sending_command
from graft.sdk.arguments import message_of
from graft.service.local import LocalService
from graft.testing import Signal, play
from tests.async_flows.sites import eviction, local, site, steady_clock  # noqa: F401

# ruff: noqa: F811

TOKEN = UUID("40000000-0000-4000-8000-000000000000")
NAMES = [TOKEN, "42", "order.paid", "-x_9", "ann@example.com", "7" * 255, "a" * 300]


@flow
async def collects():
    return [await signal(name) for name in NAMES]


async def test_computed_names_are_received(local, eviction):
    await local.start(collects)
    for number, name in enumerate(NAMES):
        await LocalService(local.runs).submit(operations.Signal("r", name, number))
    assert await local.result() == list(range(len(NAMES)))


def test_play_sends_computed_names():
    answers = [Signal(name, number) for number, name in enumerate(NAMES)]
    assert play(collects, answers=answers).result() == list(range(len(NAMES)))


def test_a_start_takes_a_uuid_as_the_name_of_its_signal():
    assert message_of(TOKEN, None, None, is_request=False).name == str(TOKEN)


@flow
async def closes():
    paid = await signal(TOKEN)
    await graft.close_signal(TOKEN)
    return paid


@flow
async def sends():
    run = await graft.asignal_with_start(closes, TOKEN, 799, id="other")
    return await run.result()


async def test_a_flow_sends_and_closes_a_uuid(local):
    assert await local.run(sends) == 799


@flow
def dag():
    return signal("order.paid")


def test_a_dag_waits_for_a_dotted_name():
    assert play(dag, answers=[Signal("order.paid", 799)]).result() == 799


@flow
async def asks():
    await signal("go")
    return await approval("Ship it?")


@pytest.mark.parametrize("name", ["0/1", "request:add", "", "a b", "7" * 256, "go\n"])
async def test_an_invalid_name_is_refused(local, name):
    await local.start(asks)
    with pytest.raises(UsageError, match=r"name of a signal cannot start|not a valid name for a signal"):
        await local.runs.signal("r", name)


def test_the_command_for_a_name_with_a_dash_ends_its_options():
    assert shlex.split(sending_command("r", "-x", " --data d")) == ["graft", "signal", "--data", "d", "--", "r", "-x"]


def test_a_flow_that_takes_a_context_is_pointed_to_info():
    @flow
    async def callback(ctx):
        return ctx.run_id

    with pytest.raises(InvalidFlow) as caught:
        play(callback, params={"ctx": 1})
    (problem,) = caught.value.diagnostics
    assert "only a task gets a `Context`" in problem.message
    assert "graft.info()" in problem.suggestion


# Sub-flows that wait for the same name


@flow
async def boot(awaited: str):
    return await signal(awaited)


@flow
def boot_dag(machine: str):
    return signal("ready")


@flow
async def siblings():
    return await asyncio.gather(boot("ready"), boot("ready"), boot("ready"))


@flow
def dag_siblings():
    return boot_dag.map(["a", "b", "c"])


@flow
async def in_turn():
    return [await boot("ready") for _ in range(3)]


@flow
async def branches():
    return await asyncio.gather(signal("ready"), signal("ready"), signal("ready"))


@flow
def map_of_waits():
    return signal("ready", for_each=["a", "b", "c"])


@flow
async def with_ids():
    return await asyncio.gather(boot("ready.a"), boot("ready.b"))


WARNING = f"warning: {contested_signal_warning('ready')}"


@pytest.mark.parametrize(
    ("function", "count"), [(siblings, 1), (dag_siblings, 1), (in_turn, 0), (branches, 0), (map_of_waits, 0)]
)
def test_play_warns_once_and_only_if_sub_flows_wait_at_once(function, count):
    run = play(function, answers=[Signal("ready", at=hour * 3600) for hour in (1, 2, 3)])
    assert run.status == "succeeded"
    assert sum(WARNING in line for line in run.story) == count


def test_an_id_in_the_name_avoids_the_warning():
    run = play(with_ids, answers=[Signal("ready.b", "b", at="1h"), Signal("ready.a", "a", at="2h")])
    assert run.result() == ["a", "b"]
    assert not any("warning" in line for line in run.story)


async def test_the_warning_is_in_the_events_and_the_view_after_a_crash(local):
    await local.start(siblings)
    for path in ("boot/ready", "boot-2/ready", "boot-3/ready"):
        await local.reach(path)
    await local.crash()
    assert [(f"  {WARNING}", "yellow")] in list(head_lines(local.view(), unicode=False))
    assert [event.reason for event in await LocalService(local.runs).events("r")].count(WARNING) == 1
