"""The guarantees of async flows, on one member and on three. Those about code and directories have their own files.

Sleeps are virtual: the clock skips idle time, like Trio's autojump.
"""

import asyncio
import dataclasses
import enum
import gc
import logging
import socket
import subprocess
import threading
from collections import defaultdict
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from zoneinfo import ZoneInfo

import anyio
import pydantic
import pytest
import trio

import graft
from graft import approval, flow, signal, task
from graft.async_flows import step_loop
from graft.engine.commands import AttemptSettled
from graft.member.server.monitoring.flow_metrics import PARKED_RUNS, FlowMetrics
from graft.observability.instruments import Registry
from graft.plan.calls import Activation, encode_activation
from graft.worker.kinds import async_flows
from tests.async_flows.sites import ALSO_IN_CI, eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import Declined, ShopError, decline, echo, gated, key_of, revert
from tests.support.waiting import never, until

# ruff: noqa: F811, ASYNC110, ASYNC210, ASYNC251, ASYNC102, ASYNC103, ASYNC104, ASYNC120

# 1. Crashes


@task
async def once_recorded(ctx, value):
    probe.calls.append((ctx.step, probe.values["is_recorded"](ctx.step)))
    await trio.lowlevel.checkpoint()
    if value == 3:
        raise Declined(value, codes=())
    return value * 2


@flow
async def control_flow():
    total = 0
    for number in range(5):
        try:
            doubled = await once_recorded(number)
        except Declined:
            total += 100
        else:
            total += doubled if doubled % 4 else await once_recorded(10 + number)
    return total


@ALSO_IN_CI
async def test_a_crash_at_every_commit_changes_nothing(site):
    crashes = []
    probe.values["is_recorded"] = lambda path: site.statuses().get(path) in ("succeeded", "failed")
    await site.start(control_flow)
    view = await site.result_despite_crashes(lambda: crashes.append(None) or 1)
    assert view.outputs == {"result": 20 + 2 + 24 + 100 + 28}, view.error
    assert len(crashes) > len(set(probe.calls)) == 8
    assert not any(was_recorded for _, was_recorded in probe.calls)


# 2. Exact values


class Colour(enum.Enum):
    RED = 1


@dataclasses.dataclass
class Line:
    price: Decimal
    tags: frozenset


class Order(pydantic.BaseModel):
    lines: dict[int, float]


VALUES = [
    (1, [2, (3,)]),
    {1: "a", "1": "b", (2, 3): None},
    {"z", "a"},
    Decimal("1.10"),
    datetime(2026, 3, 29, 2, 30, tzinfo=ZoneInfo("Europe/Berlin")),
    timedelta(days=1, microseconds=1),
    b"\x00\xff",
    float("inf"),
    1.0,
    True,
    10**30,
    Colour.RED,
    Line(Decimal(5), frozenset({1})),
    Order(lines={1: 2.0}),
    defaultdict(list, a=[1]),
    {"$graft:typed": {"codec": "pickle"}},
    "${ run.id }",
]


@task
def annotated(value: float) -> list[int]:
    return value, type(value).__name__


@flow
async def pass_through(value):
    return await echo(value)


@flow
async def exact_values():
    results = [await echo(value) for value in VALUES]
    await graft.sleep("1s")
    return results, await annotated(1), await pass_through(VALUES)


async def test_values_keep_their_types(site, eviction):
    results, converted, passed = await site.run(exact_values)
    for values in (results, passed, probe.calls[: len(VALUES)]):
        assert [(type(value), value) for value in values] == [(type(value), value) for value in VALUES]
        assert repr(values[0]) == repr(VALUES[0])
    assert converted == (1, "int")


@task
def make_lock():
    return {"lock": threading.Lock()}


@flow
async def unstorable(is_argument: bool):
    await (echo([threading.Lock()]) if is_argument else make_lock())


async def test_a_value_that_cannot_be_kept_is_refused_where_it_is_produced(site):
    error = await site.fail(unstorable, is_argument=False)
    assert (error.type, error.cause[0].node) == ("output_schema", "make_lock")
    assert "the result.lock is a _thread.lock" in error.title
    error = await site.fail(unstorable, "s", is_argument=True)
    assert "test_behaviours.py:" in error.title
    assert "the argument `value[0]` of `echo` is a _thread.lock" in error.title


@flow
async def mutating():
    items = [1]
    pending = echo(items)
    items.append(2)
    result = await pending
    result.append(3)
    await echo(0)
    return result


async def test_mutation_does_not_alter_the_record(site, eviction):
    assert await site.run(mutating) == [1, 3]
    assert site.runs.output("r", "echo") == [1]


# 3 and 4. Branches and races


@task
async def ticket():
    number = probe.values["tickets"] = probe.values.get("tickets", 0) + 1
    await trio.sleep(1 / number)  # the last to start finishes first
    return number


async def branch(name, order):
    await gated(name)
    first, second = await ticket(), await ticket()
    order.append(name)
    return await echo((name, first, second))


@flow
async def branches(uses_gather: bool):
    order, results = [], []

    async def collect(name):
        results.append(await branch(name, order))

    if uses_gather:
        results = await asyncio.gather(*(branch(name, order) for name in "abc"))
    else:
        async with graft.open_nursery() as nursery:
            for name in "abc":
                nursery.start_soon(collect, name)
    await echo(order)
    await signal("go")
    return sorted(results), order


@pytest.mark.parametrize("uses_gather", [False, True])
async def test_branches_keep_their_results_and_their_order(site, eviction, uses_gather):
    await site.start(branches, uses_gather=uses_gather)
    for name, path in (("c", "gated-3"), ("a", "gated"), ("b", "gated-2")):
        probe.open(name)
        await site.reach(path, "succeeded")
    await site.reach("go")
    await site.crash()
    await site.runs.signal("r", "go")
    results, order = await site.result()
    assert results == sorted(call for call in probe.calls if isinstance(call, tuple))
    assert sorted(number for _, *numbers in results for number in numbers) == [1, 2, 3, 4, 5, 6]
    assert order == probe.calls[-1]


@flow
async def race(style: str):
    winners = []

    async def compete(name, stop):
        winners.append(await gated(name))
        stop()

    if style == "graft":
        async with graft.open_nursery() as nursery:
            for name in "abc":
                nursery.start_soon(compete, name, nursery.cancel_scope.cancel)
    elif style == "anyio":
        async with anyio.create_task_group() as group:
            for name in "abc":
                group.start_soon(compete, name, group.cancel_scope.cancel)
    else:
        done, _ = await asyncio.wait(
            [asyncio.create_task(gated(name)) for name in "abc"], return_when="FIRST_COMPLETED"
        )
        winners = [task.result() for task in done]
    await echo("after")
    await signal("go")
    return winners


@pytest.mark.matrix
@pytest.mark.parametrize("style", ["graft", "anyio", "wait"])
@ALSO_IN_CI
async def test_a_race_has_one_winner_and_no_step_outlives_its_flow(site, eviction, style):
    await site.start(race, style=style)
    await until(lambda: len(probe.calls) == 3)
    probe.open("b")
    await site.reach("go")
    losers_stopped = {"a stopped", "c stopped"} <= set(probe.calls[: probe.calls.index("after")])
    assert losers_stopped == (style != "wait")
    await site.crash()
    await site.runs.signal("r", "go")
    assert await site.result() == ["b"]
    assert [site.statuses()[path] for path in ("gated", "gated-2", "gated-3")] == [
        "cancelled",
        "succeeded",
        "cancelled",
    ]


# 5. Divergence


@flow
async def changeable():
    change = probe.values.get("change")
    await echo("hold").undo(revert)
    if change == "return":
        return None
    if change == "raise":
        raise KeyError("HOME")
    if change == "extra":
        asyncio.ensure_future(echo("extra")).add_done_callback(print)
    await (key_of() if change == "call" else echo("other" if change == "arguments" else "same"))
    await signal("go")
    return await echo("effect")


@pytest.mark.parametrize(
    ("change", "now"),
    [
        ("call", "it calls key_of() at test_behaviours.py:"),
        ("arguments", 'it calls echo(value="other") at test_behaviours.py:'),
        ("return", "it has returned"),
        ("raise", "it has raised KeyError"),
        ("extra", 'it calls echo(value="extra") at test_behaviours.py:'),
    ],
)
async def test_a_replay_that_differs_parks_the_run(site, change, now):
    await site.start(changeable)
    await site.reach("go")
    probe.values["change"] = change
    await site.crash()
    await site.runs.signal("r", "go")
    error = (await site.reach("flow", reason="gave up")).error
    assert error.type == "replay"
    assert f"now, {now}" in error.title
    assert change == "extra" or 'earlier, it called echo(value="same") at test_behaviours.py:' in error.title
    assert probe.calls == ["hold", "same"]
    assert site.view().waiting.startswith("flow: gave up")
    gauges = FlowMetrics(site.node.member.host, Registry(), max_flows=1).sample()
    assert gauges[PARKED_RUNS] == {("default", "changeable"): 1}

    del probe.values["change"]
    await site.runs.retry("r")
    assert await site.result() == "effect"
    assert probe.calls == ["hold", "same", "effect"]


# 6. Mistakes


@flow
async def mistaken(mistake: str):
    await echo("before")
    with suppress(Exception):
        if mistake == "dropped":
            echo("forgotten")
        elif mistake == "condition" and echo("forgotten"):
            pass
        elif mistake == "helper" and cleaning_up():
            await echo("wrong branch")
        elif mistake == "sleep":
            asyncio.sleep(1)
        elif mistake == "network":
            with socket.socket() as client:
                client.connect(("127.0.0.1", probe.values["port"]))
        elif mistake == "connection":
            await asyncio.open_connection("127.0.0.1", probe.values["port"])
        elif mistake == "subprocess":
            subprocess.run(["true"], check=False)  # noqa: ASYNC221
        elif mistake == "thread":
            threading.Thread(target=print).start()
        elif mistake == "to_thread":
            await asyncio.to_thread(print)
        elif mistake == "deadlock":
            await asyncio.Event().wait()
    if mistake == "trio":
        await trio.sleep(1)
    await echo("after")


@pytest.mark.parametrize(
    ("mistake", "title", "hint"),
    [
        ("dropped", "the call of `echo` at test_behaviours.py:", "write `await echo(…)`"),
        ("helper", "the call of `cleaning_up` at test_behaviours.py:", "write `await cleaning_up(…)`"),
        ("sleep", "the call of `sleep` at test_behaviours.py:", "write `await sleep(…)`"),
        ("condition", "is used before it is awaited", "write `await echo(…)`"),
        ("network", "cannot use the network", "move it into a `@task`"),
        ("connection", "cannot use the network", "move it into a `@task`"),
        ("subprocess", "cannot start a subprocess", "move it into a `@task`"),
        ("thread", "cannot start a thread", "move it into a `@task`"),
        ("to_thread", "cannot use a thread", "move it into a `@task`"),
        ("deadlock", "deadlocked at test_behaviours.py:", "no step or timer"),
        ("trio", "RuntimeError", "use `graft.open_nursery`"),
    ],
)
async def test_what_cannot_be_durable_fails_the_run(site, mistake, title, hint):
    with socket.create_server(("127.0.0.1", 0)) as server:
        probe.values["port"] = server.getsockname()[1]
        error = await site.fail(mistaken, mistake=mistake)
    assert title in error.title
    assert hint in error.detail
    assert probe.calls == ["before"]


@flow
async def forgetful(uses_task: bool):
    pending = asyncio.create_task(gated("never")) if uses_task else echo("forgotten")
    return await echo("done"), str(pending)


@pytest.mark.parametrize(("uses_task", "title"), [(False, "was never awaited"), (True, "was still running")])
async def test_a_step_that_is_kept_but_not_awaited_fails_the_run(site, uses_task, title):
    assert title in (await site.fail(forgetful, uses_task=uses_task)).title


# 7 and 8. Exceptions


@task
def raising(kind):
    if kind == "os":
        raise FileNotFoundError(2, "No such file", "a.txt")
    if kind == "model":
        Order(lines="none")
    if kind == "unicode":
        b"\xff".decode()
    error = ShopError("no fields")
    error.lock = threading.Lock()
    raise error from KeyError("cause")


@flow
async def catching():
    caught = []
    try:
        await decline("visa")
    except ShopError as error:
        caught.append((type(error) is Declined, str(error), error.card, error.codes))
    try:
        await raising("os")
    except OSError as error:
        caught.append((type(error).__name__, error.errno, error.filename))
    try:
        await raising("model")
    except pydantic.ValidationError as error:
        caught.append(error.errors()[0]["loc"])
    try:
        await raising("unicode")
    except UnicodeDecodeError as error:
        caught.append((error.object, error.start))
    try:
        await raising("lock")
    except ShopError as error:
        caught.append(repr(error.__cause__))
        with pytest.raises(Exception, match="`lock` of ShopError is a lock, which cannot be recorded"):
            bool(error.lock)
    try:
        await graft.shell("exit 3")
    except graft.StepFailed as error:
        caught.append((error.type, error.step))
    try:
        await gated("slow", timeout="1s")
    except TimeoutError as error:
        caught.append(error.type)
    return caught


async def test_exceptions_are_caught_by_class_with_their_fields(site, eviction, steady_clock):
    steady_clock.skips_idle_time = False  # a command is running
    assert await site.run(catching) == [
        (True, "visa was declined", "visa", (51, 54)),
        ("FileNotFoundError", 2, "a.txt"),
        ("lines",),
        (b"\xff", 0),
        "KeyError('cause')",
        ("exit.3", "shell"),
        "timeout",
    ]


@flow
async def declining():
    await decline("visa")


@flow
async def calls_declining():
    try:
        await declining()
    except Declined as error:
        await echo(error.codes)
        raise


async def test_a_failure_shows_the_flow_and_the_task(site):
    error = await site.fail(calls_declining)
    assert probe.calls == ["decline visa", (51, 54)]
    assert (error.type, error.node) == ("python.Declined", "flow")
    assert "await declining()" in error.detail
    assert 'await decline("visa")' in error.cause[0].detail
    assert "raise Declined(card" in error.cause[0].cause[0].detail


@flow
async def rejected():
    try:
        return await approval("Ship?")
    except graft.Rejected:
        return (await approval("Really not?", fields={"note": str}))["note"]


async def test_a_rejected_approval_raises(site):
    await site.start(rejected)
    await site.reach("approval")
    await site.runs.reject("r", "approval")
    await site.reach("approval-2")
    await site.runs.approve("r", "approval-2", {"note": "fine"})
    assert await site.result() == "fine"


@flow
async def failing_together(style: str):
    cards = []
    try:
        if style == "graft":
            async with graft.open_nursery() as nursery:
                nursery.start_soon(gated, "sibling")
                for card in "ab":
                    nursery.start_soon(decline, card, "fail")
        else:
            async with asyncio.TaskGroup() as group:
                group.create_task(gated("sibling"))
                for card in "ab":
                    group.create_task(decline(card, "fail"))
    except* Declined as errors:
        cards = [error.card for error in errors.exceptions]
    await echo(cards)
    await signal("go")
    return cards


@pytest.mark.parametrize("style", ["graft", "asyncio"])
async def test_a_failure_cancels_its_siblings_and_the_group_replays(site, eviction, style):
    await site.start(failing_together, style=style)
    await until(lambda: len(probe.calls) == 3)
    await site.runs.pause("r")  # so that both fail before the flow reacts
    probe.open("fail")
    await site.reach("decline", "failed")
    await site.reach("decline-2", "failed")
    await site.runs.unpause("r")
    await site.reach("go")
    await site.crash()
    await site.runs.signal("r", "go")
    cards = await site.result()
    assert sorted(cards) == ["a", "b"]
    assert probe.calls[-2:] == ["sibling stopped", cards]


# 9. Deadlines


@flow
async def with_deadline(style: str):
    started_at = graft.now()
    try:
        if style == "graft":
            with graft.fail_after("60s"):
                return await signal("paid")
        elif style == "anyio":
            with anyio.fail_after(60):
                return await signal("paid")
        else:
            async with asyncio.timeout(60):
                return await signal("paid")
    except TimeoutError:
        return round((graft.now() - started_at).total_seconds())


@pytest.mark.parametrize("style", ["graft", "anyio", "asyncio"])
async def test_a_deadline_does_not_reset_on_restart(site, style):
    await site.start(with_deadline, style=style)
    await site.reach("paid")
    await site.crash(downtime=40)
    assert await site.result() == 60


@flow
async def tie():
    with graft.move_on_after("5s") as scope:
        await gated("work")
    await echo(scope.cancelled_caught)
    await signal("go")
    return scope.cancelled_caught


async def test_a_tie_between_a_deadline_and_a_result_has_one_outcome(site, eviction):
    await site.start(tie)
    await until(lambda: probe.calls)
    await trio.sleep(4.99)
    probe.open("work")
    await site.reach("go")
    await site.crash()
    await site.runs.signal("r", "go")
    assert await site.result() == probe.calls[-1]


# 10. Cleanup


async def cleaning_up():
    try:
        await gated("work")
    finally:
        await echo("cleanup")
        with graft.move_on_after("1s"):
            await gated("slow cleanup")
        await echo("cleaned")


@flow
async def cancelled(style: str):
    if style == "scope":
        with graft.move_on_after("1s"):
            await cleaning_up()
    elif style == "asyncio":
        with suppress(TimeoutError):
            async with asyncio.timeout(1):
                await cleaning_up()
    elif style == "anyio":
        with anyio.move_on_after(1):
            await cleaning_up()
    elif style == "gather":
        with graft.move_on_after("1s"):
            await asyncio.gather(cleaning_up())
    else:
        await cleaning_up()
    return await echo("after")


CLEANUP = ["work", "work stopped", "cleanup", "slow cleanup", "slow cleanup stopped", "cleaned"]


@pytest.mark.parametrize("style", ["scope", "asyncio", "anyio", "gather"])
async def test_finally_runs_its_steps_after_a_timeout(site, eviction, style):
    await site.run(cancelled, style=style)
    assert probe.calls == [*CLEANUP, "after"]
    assert site.statuses()["gated-2"] == "cancelled"


@flow
async def parent_of_cancelled():
    await cancelled("run")


@pytest.mark.parametrize("is_nested", [False, True])
async def test_finally_runs_its_steps_when_the_run_is_cancelled(site, eviction, is_nested):
    await (site.start(parent_of_cancelled) if is_nested else site.start(cancelled, style="run"))
    await until(lambda: probe.calls)
    await site.runs.cancel("r")
    assert (await site.end()).status == "cancelled"
    assert probe.calls == CLEANUP


@flow
async def endless_cleanup():
    try:
        await signal("never")
    finally:
        await gated("cleanup")


async def test_cleanup_has_a_deadline(site, monkeypatch):
    monkeypatch.setattr("graft.engine.scopes.FINALLY_MS", 5000)
    await site.start(endless_cleanup)
    await site.reach("never")
    await site.runs.cancel("r")
    assert (await site.end()).status == "cancelled"
    assert probe.calls == ["cleanup", "cleanup stopped"]


@flow
async def swallowing(style: str):
    async def stubborn():
        with suppress(asyncio.CancelledError):
            await gated("work")
        with graft.CancelScope(shield=True):
            await echo("shielded")
        await echo("carried on")

    if style == "scope":
        with graft.move_on_after("1s"):
            await stubborn()
    else:
        with suppress(TimeoutError):
            async with asyncio.timeout(1):
                await stubborn()
    await echo("after")


@pytest.mark.parametrize("style", ["scope", "asyncio"])
async def test_a_swallowed_cancellation_returns_at_the_next_step(site, eviction, style):
    await site.run(swallowing, style=style)
    assert probe.calls == ["work", "work stopped", "shielded", "after"]


# 11. Undo and `once`


@flow
async def saga():
    if probe.values.get("is_gone"):
        raise ImportError("the code is gone")
    for number in range(3):
        await echo(number).undo(revert)
    await echo("last").undo(revert, (1, 2))
    await signal("go")
    await decline("visa")


UNDONE = ["undo (1, 2)", "undo 2", "undo 1", "undo 0"]


async def test_undo_runs_in_reverse_order(site):
    await site.start(saga)
    await site.runs.signal("r", "go")
    assert (await site.end()).status == "failed"
    assert probe.calls[5:] == UNDONE


async def test_undo_does_not_need_the_function(site):
    await site.start(saga)
    await site.reach("go")
    probe.values["is_gone"] = True
    await site.crash()
    await site.runs.cancel("r")
    assert (await site.end()).status == "cancelled"
    assert probe.calls[4:] == UNDONE


@flow
async def charges():
    await gated("charge", effect="once")


@flow
async def hides_uncertainty(how: str):
    try:
        with graft.move_on_after("1s" if how in ("scope", "sub-flow") else "1h") as scope:
            if how == "sub-flow":
                await charges()
            else:
                await gated("charge", effect="once", **{how: "1s"} if how.endswith("timeout") else {})
    except BaseException as error:
        return type(error).__name__
    return "timed out" if scope.cancelled_caught else "charged"


@pytest.mark.parametrize("how", ["scope", "sub-flow", "timeout", "total_timeout", "crash"])
async def test_nothing_hides_an_uncertain_step(site, how):
    await site.start(hides_uncertainty, how=how)
    if how == "crash":
        await until(lambda: probe.calls)
        await site.crash()
    path = "charges/gated" if how == "sub-flow" else "gated"
    await site.reach(path, "uncertain")
    await never(lambda: site.view().status != "running", 3)
    assert path in site.view().waiting
    await site.runs.resolve("r", path, "did")
    assert await site.result() == ("timed out" if how == "sub-flow" else "charged")
    assert probe.calls == ["charge", "charge stopped"]


async def test_a_cancelled_step_without_effect_is_not_repeated(site):
    await site.start(hides_uncertainty, how="scope")
    await site.reach("gated", "uncertain")
    await site.runs.resolve("r", "gated", "did_not")
    assert await site.result() == "timed out"
    assert probe.calls == ["charge", "charge stopped"]


async def test_a_run_with_an_uncertain_step_can_be_cancelled(site):
    await site.start(hides_uncertainty, how="sub-flow")
    await site.reach("charges/gated", "uncertain")
    await site.runs.cancel("r")
    assert (await site.end()).status == "cancelled"


@flow
async def loses_a_reservation():
    with graft.move_on_after("1s"):
        await gated("reserve").undo(revert)
    return await echo("kept").undo(revert)


async def test_a_cancelled_step_is_undone_even_if_the_flow_succeeds(site):
    assert await site.run(loses_a_reservation) == "kept"
    assert probe.calls == ["reserve", "reserve stopped", "kept", "undo None"]


# 12. Eviction


@flow
async def noisy():
    logging.getLogger("shop").warning("started")
    try:
        try:
            await echo(1)
            logging.getLogger("shop").warning("resumed")
            await signal("go")
        except BaseException:
            await echo("except")
            raise
    finally:
        await echo("finally")


async def test_eviction_records_nothing_and_replay_repeats_no_log_line(site, monkeypatch, caplog):
    from graft.worker.logs.records import capture_logging

    monkeypatch.setattr(async_flows, "MAX_CACHED", 0)
    with capture_logging():
        await site.start(noisy)
        await site.reach("go")
        gc.collect()
        await site.runs.signal("r", "go")
        await site.result()
    assert probe.calls == [1, "finally"]
    assert [record.message for record in caplog.records if record.name == "shop"] == ["started", "resumed"]


# 13. Stale and stuck hosts


@flow
async def waits():
    return await signal("go")


@ALSO_IN_CI
async def test_a_stale_host_can_neither_start_a_step_nor_finish_the_run(site):
    await site.start(waits)
    await site.reach("go")
    host = (await site.cluster.leader()).member.host
    token, activation = host.engine.state.steps[1, 0, 0].token, encode_activation(Activation(1))
    for status in ("succeeded", "suspended"):
        command = AttemptSettled(1, 0, 0, token, status, value=b'"stale"', adds=activation, **host.stamp())
        assert (await host.propose(command)).refused
    await site.runs.signal("r", "go", "fresh")
    assert await site.result() == "fresh"


@flow
async def spinning():
    await echo("before")
    probe.values["is_spinning"] = True
    try:
        while True:
            pass
    finally:
        probe.values["is_spinning"] = False


@pytest.mark.release
async def test_a_function_that_never_yields_is_stopped(site, monkeypatch, steady_clock):
    monkeypatch.setenv(async_flows.YIELD_VARIABLE, "1")
    steady_clock.thread_jobs = Ignored()
    steady_clock.skips_idle_time = False
    await site.start(spinning)
    await until(lambda: probe.values.get("is_spinning"))
    assert await site.run(pass_through, "other", value=1) == 1
    error = (await site.reach("flow", reason="gave up")).error
    assert error.title == "the flow ran for 1 s without awaiting a step"
    assert "in spinning" in error.detail
    await until(lambda: not probe.values["is_spinning"])


class Ignored(set):
    """The threads that the clock waits for: none."""

    def add(self, job):
        pass

    def remove(self, job):
        pass


# 15. Signals


@flow
async def receiver(count: int, style: str = "plain"):
    received = []
    while len(received) < count:
        if style == "plain":
            received.append(await signal("event"))
        elif style == "scope":
            with graft.move_on_after(0.001):
                received.append(await signal("event"))
        else:
            receive, other = asyncio.create_task(signal("event")), asyncio.create_task(echo(0))
            done, _ = await asyncio.wait([receive, other], return_when=asyncio.FIRST_COMPLETED)
            received += [receive.result()] if receive in done else []
            receive.cancel()
    return received


@pytest.mark.parametrize("style", ["plain", "scope", "wait"])
async def test_signals_are_received_once_and_in_order(site, eviction, style):
    await site.start(receiver, count=12, style=style)
    for number in range(12):
        await site.runs.signal("r", "event", number)
        await trio.sleep(0.002 * (number % 3))
    assert await site.result() == list(range(12))


@flow
async def cancels_a_receive():
    with graft.move_on_after("1s") as scope:
        await signal("event")
    return scope.cancelled_caught, await signal("event"), await signal("event")


async def test_a_cancelled_receive_returns_its_signal(site):
    await site.start(cancels_a_receive)
    await site.reach("event")
    await site.runs.pause("r")
    await trio.sleep(2)
    for number in (1, 2):
        await site.runs.signal("r", "event", number)  # the first ends the wait, after the overdue deadline
    assert site.statuses()["event"] == "succeeded"
    await site.runs.unpause("r")
    assert await site.result() == (True, 1, 2)


# 16. The size of a history


@flow
async def endless():
    while True:
        await echo(0)


async def test_a_history_has_a_limit_and_a_warning(site, monkeypatch):
    warnings = []
    monkeypatch.setattr(step_loop, "MAX_CALLS", 10)
    monkeypatch.setattr(step_loop, "WARNING_CALLS", 3)
    monkeypatch.setattr(async_flows.FlowCoroutine, "warn", lambda _, text: warnings.append((len(probe.calls), text)))
    error = await site.fail(endless)
    assert "more than 10 calls" in error.title
    assert "graft.restart()" in error.detail
    assert warnings == [(2, "the flow has made 3 of at most 10 calls; see `graft.restart`")]


@flow
async def restarting(rounds: int, size: int = 1, received: tuple = ()):
    for _ in range(size):
        await key_of()
    received = (*received[-4:], await signal("event"))
    await pass_through(0).undo(revert) if rounds % 2 else None
    if rounds > 1:
        graft.restart(rounds=rounds - 1, received=received)
    return received


async def test_restart_keeps_signals_and_empties_the_history(site, eviction):
    await site.start(restarting, rounds=5, size=2)
    for number in range(3):
        await site.runs.signal("r", "event", number)
    await site.reach("event@4")
    await site.crash()
    for number in range(3, 5):
        await site.runs.signal("r", "event", number)
    assert await site.result() == (0, 1, 2, 3, 4)
    keys = [call for call in probe.calls if call]
    assert len(keys) == len(set(keys)) == 10
    assert len(site.node.member.host.view.steps_of(1)) == len(site.steps()) == 7
    assert {"key_of", "key_of-2@3", "pass_through/echo"} <= {event.path for event in site.runs.events("r")}
