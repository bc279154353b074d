"""A shield holds against every cancellation from outside it, and against none from inside."""

import asyncio
from contextlib import suppress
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


@pytest.mark.matrix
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


async def book(cancel, where="before"):
    """Cancel this very task, and then enter a shield."""
    await echo("quote")
    if where == "before":
        cancel()
    with graft.CancelScope(shield=where != "late") as scope:
        if where != "before":
            cancel()
        scope.shield = True
        await asyncio.sleep(0)
        await echo("book")
        probe.calls.append("booked")


async def book_and_wait(cancel, where="before"):
    await book(cancel, where)
    await asyncio.Event().wait()


async def fail_when_cancelled():
    try:
        await asyncio.Event().wait()
    finally:
        raise ShopError


@flow
async def cancels_itself(style: str):
    task = asyncio.current_task()
    try:
        match style.split():
            case ["task"]:
                await book_and_wait(task.cancel)
            case ["twice"]:
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(0)
                await book(task.cancel)
                assert task.cancelling() == 1
                await asyncio.Event().wait()
            case ["parent"]:
                await asyncio.create_task(book(task.cancel))
                await asyncio.Event().wait()
            case ["scope"]:
                with graft.CancelScope() as scope:
                    await asyncio.gather(book_and_wait(scope.cancel))
            case ["anyio"]:
                with anyio.CancelScope() as scope:
                    await asyncio.create_task(book_and_wait(scope.cancel))
            case ["winner"]:
                async with asyncio.TaskGroup() as group:
                    group.create_task(book_and_wait(group.cancel))
                    group.create_task(asyncio.Event().wait())
            case ["body", where]:
                async with asyncio.TaskGroup() as group:
                    await book(group.cancel, where)
            case ["timeout"]:
                async with asyncio.timeout(None) as timeout:
                    await book(lambda: timeout.reschedule(0), "inside")
            case ["handler"]:
                # A failed group passes on the timeout's cancellation by cancelling the running task again.
                async with asyncio.timeout(1):
                    try:
                        async with asyncio.TaskGroup() as group:
                            group.create_task(fail_when_cancelled())
                    except* ShopError:
                        with graft.CancelScope(shield=True):
                            await echo("book")
                            probe.calls.append("booked")
        return await echo("continued")
    except asyncio.CancelledError, TimeoutError:
        return "cancelled"


NEEDS_GROUP_CANCEL = pytest.mark.skipif(not hasattr(asyncio.TaskGroup, "cancel"), reason="needs Python 3.15")


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("style", "result"),
    [
        *((style, "cancelled") for style in ("task", "twice", "parent")),
        *((style, "continued") for style in ("scope", "anyio", "timeout", "handler")),
        *(
            pytest.param(style, "continued", marks=NEEDS_GROUP_CANCEL)
            for style in ("winner", "body before", "body inside", "body late")
        ),
    ],
)
async def test_a_shield_holds_what_its_own_task_has_cancelled(local, eviction, style, result):
    assert await local.run(cancels_itself, style=style) == result
    assert "booked" in probe.calls


@pytest.mark.parametrize("style", ["task", "timeout"])
async def test_a_history_of_version_3_lets_that_through(local, monkeypatch, style):
    monkeypatch.setattr("graft.engine.calls.HISTORY_VERSION", 3)
    assert await local.run(cancels_itself, style=style) == "cancelled"
    assert "booked" not in probe.calls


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
