"""A shield holds against every cancellation from outside it, and against none from inside."""

import asyncio
from functools import partial

import anyio
import pytest

import graft
from graft import flow, signal
from graft.async_flows.step_loop import StepLoop
from tests.async_flows.sites import eviction, local, probe, steady_clock  # noqa: F401
from tests.async_flows.tasks import ShopError, echo, gated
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


async def fail_on_signal():
    await signal("go")
    raise ShopError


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
        case "failing_group":
            async with asyncio.TaskGroup() as group:
                group.create_task(inner())
                group.create_task(fail_on_signal())
        case "failing_body":
            async with asyncio.TaskGroup() as group:
                group.create_task(fail_on_signal())
                await inner()
        case "anyio":
            with anyio.CancelScope() as scope:
                asyncio.create_task(signal("go")).add_done_callback(lambda _: scope.cancel())
                await inner()
            return scope.cancelled_caught
        case "shield":
            with graft.CancelScope(shield=True):
                return await inner()
        case "step":
            await gated("stop")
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
    if any(style in styles for style in ("scope", "timeout", "cancel", "failing", "anyio")):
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


@pytest.mark.parametrize(
    ("styles", "status"),
    [
        ("timeout call", "failed"),
        ("timeout group call", "failed"),
        ("timeout task call", "failed"),
        ("timeout gather call", "failed"),
        ("cancel gather call", "failed"),
        ("failing_group call", "failed"),
        ("failing_body call", "failed"),
        ("anyio call", "succeeded"),
        ("anyio task call", "succeeded"),
        ("shield timeout call", "failed"),
    ],
)
async def test_a_shield_holds_against_asyncio_and_anyio(local, eviction, styles, status):
    assert (await interrupt(local, styles)).status == status
    assert probe.calls == FINISHED


@pytest.mark.parametrize("style", ["timeout", "cancel", "failing_group", "failing_body", "anyio"])
async def test_a_cancellation_from_inside_a_shield_is_not_held(local, style):
    await local.start(nested, styles=f"shield {style} step")
    await until(lambda: probe.calls)
    await local.runs.signal("r", "go")
    await local.end()  # The step's gate stays closed.
    assert probe.calls == INTERRUPTED


@flow
async def outlasts_timeout():
    async with asyncio.timeout(3600) as timeout:
        with graft.CancelScope(shield=True):
            timeout.reschedule(0)
            await echo("first")
    return timeout.expired(), await echo("second")


async def test_a_timeout_that_ends_with_the_shield_cancels_nothing(local):
    await local.start(outlasts_timeout)
    assert await local.result() == (True, "second")


@pytest.mark.parametrize(("version", "styles"), [(1, "group"), (2, "timeout"), (2, "failing_group")])
async def test_an_older_history_keeps_its_behaviour(local, monkeypatch, version, styles):
    monkeypatch.setattr("graft.engine.calls.HISTORY_VERSION", version)
    await interrupt(local, styles)
    assert probe.calls == INTERRUPTED


@flow
async def sets_deadline():
    with graft.CancelScope() as scope:
        scope.deadline = 5
    return scope.deadline


async def test_a_scope_refuses_the_deadline_attribute_of_trio(local):
    assert "scope.reschedule(" in (await local.fail(sets_deadline)).title


async def test_an_older_history_may_set_a_deadline_attribute(local, monkeypatch):
    monkeypatch.setattr("graft.engine.calls.HISTORY_VERSION", 2)
    await local.start(sets_deadline)
    assert await local.result() == 5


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
