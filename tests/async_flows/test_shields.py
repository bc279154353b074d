"""A shield holds against the run and Graft's scopes, however asyncio passes their cancellation on."""

import asyncio
from functools import partial

import pytest

import graft
from graft import flow, signal
from graft.async_flows.step_loop import StepLoop
from tests.async_flows.sites import eviction, local, probe, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo, gated
from tests.support.waiting import until

# ruff: noqa: F811

FINISHED = ["stop", "stop stopped", "delete", "release"]
INTERRUPTED = ["stop", "stop stopped"]


async def clean_up():
    with graft.CancelScope(shield=True):
        await asyncio.gather(gated("stop"))
        await echo("delete")
    with graft.CancelScope(shield=True):
        await echo("release")


async def branch(styles):
    if not styles:
        return await clean_up()
    inner = partial(branch, styles[1:])
    match styles[0]:
        case "gather":
            await asyncio.gather(inner(), asyncio.Event().wait())
        case "group":
            async with asyncio.TaskGroup() as group:
                group.create_task(inner())
        case "busy_group":
            async with asyncio.TaskGroup() as group:
                group.create_task(inner())
                await asyncio.Event().wait()
        case "task":
            await asyncio.create_task(inner())
        case "background":
            await asyncio.wait([asyncio.create_task(inner())])
        case "timeout":
            async with asyncio.timeout(None) as timeout:
                asyncio.create_task(signal("go")).add_done_callback(lambda _: timeout.reschedule(0))
                await inner()
        case "cancel":
            task = asyncio.create_task(inner())
            await signal("go")
            task.cancel()
            await task
        case "scope":
            with graft.CancelScope() as scope:
                asyncio.create_task(signal("go")).add_done_callback(lambda _: scope.cancel())
                await inner()
            return scope.cancelled_caught
        case "call":
            await inner()
    return await echo("unshielded")


@flow
async def nested(styles: str):
    return await branch(styles.split())


async def interrupt(site, styles):
    """Cancel the flow during its first shielded step, and let that end once the flow has reacted."""
    await site.start(nested, styles=styles)
    await until(lambda: probe.calls)
    if styles.startswith(("scope", "timeout", "cancel")):
        await site.runs.signal("r", "go")
    else:
        await site.runs.cancel("r")
    probe.open("stop")
    return await site.end()


@pytest.mark.parametrize(
    "styles",
    ["gather call", "group call", "task", "busy_group group", "group gather group", "gather task", "background group"],
)
async def test_a_shield_holds_against_the_run(local, eviction, styles):
    assert (await interrupt(local, styles)).status == "cancelled"
    assert probe.calls == FINISHED


@pytest.mark.parametrize("styles", ["scope gather call", "scope group call"])
async def test_a_shield_holds_against_a_scope(local, styles):
    await interrupt(local, styles)
    assert await local.result() is True
    assert probe.calls == FINISHED


@pytest.mark.parametrize("styles", ["timeout", "timeout group", "cancel gather"])
async def test_asyncio_interrupts_a_shield(local, styles):
    await interrupt(local, styles)
    assert probe.calls == INTERRUPTED


async def test_an_older_history_keeps_its_behaviour(local, monkeypatch):
    monkeypatch.setattr("graft.engine.calls.HISTORY_VERSION", 1)
    await interrupt(local, "group")
    assert probe.calls == INTERRUPTED


@flow
async def continues():
    await branch(["scope", "group"])
    await signal("end")


async def test_the_work_of_an_older_worker_replays(local, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(StepLoop, "shields_hold", lambda loop: False)
        await local.start(continues)
        await until(lambda: probe.calls)
        await local.runs.signal("r", "go")
        await local.reach("end")
    await local.crash()
    await local.runs.signal("r", "end")
    await local.result()
    assert probe.calls == INTERRUPTED
