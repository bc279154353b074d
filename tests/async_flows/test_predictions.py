"""A call's result and the next activation share a log entry, unless the journal turns out otherwise."""

import asyncio
from collections import Counter
from datetime import date

import pytest
import trio

import graft
from graft import flow, task
from graft.engine.driver import continuations as offers
from graft.engine.operations import predictions as recording
from graft.engine.records import attempt_marker
from graft.worker import continuations
from graft.worker.continuations import Continuations
from tests.async_flows.sites import local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo
from tests.support.waiting import until

# ruff: noqa: F811


def count_predictions(monkeypatch):
    """Count the applied predictions: `whole`, `late` for want of an activation, or `wrong`."""
    counts = Counter()
    settle = recording.settle

    def counted(state, step, command):
        rejection = settle(state, step, command)
        marker = attempt_marker(command.run, command.scope, command.ordinal, command.token)
        if not any(other.prediction == marker for other in state.steps_of_run(command.run)):
            counts["wrong"] += 1
        else:
            counts["late" if command.prediction.adds is None else "whole"] += 1
        return rejection

    monkeypatch.setattr(recording, "settle", counted)
    return counts


def delay_predictions(monkeypatch, nursery, delay):
    """Report the outcome of each predicted activation only after awaiting `delay()`."""
    on_continued = Continuations._on_continued

    async def report(layer, *arguments):
        await delay()
        if layer._nursery is not None:
            on_continued(layer, *arguments)

    monkeypatch.setattr(Continuations, "_on_continued", lambda *arguments: nursery.start_soon(report, *arguments))


@pytest.fixture
def counts(monkeypatch):
    monkeypatch.setattr(continuations, "HOLD_SECONDS", 3600)
    monkeypatch.setattr(offers, "MAX_LAG_MS", 3_600_000)
    return count_predictions(monkeypatch)


@pytest.fixture
async def gate(monkeypatch, nursery):
    """Keep the first predicted activation from being reported, until `opened` is set."""

    class Gate:
        reached = trio.Event()
        opened = trio.Event()

    async def wait():
        Gate.reached.set()
        await Gate.opened.wait()

    delay_predictions(monkeypatch, nursery, wait)
    return Gate


@flow
async def chain(length: int) -> int:
    probe.calls.append("begin")
    return sum([await echo(1) for _ in range(length)])


async def test_a_sequential_await_costs_one_entry(site, counts):
    entries = []
    for length in (2, 2, 22):
        before = site.node.member.host.engine.applied
        assert await site.run(chain, f"r{len(entries)}", length=length) == length
        entries.append(site.node.member.host.engine.applied - before)
    assert entries[2] - entries[1] == 20
    assert probe.calls.count("begin") == 3


RESULTS = [None, 1 << 70, {"$type": (date(2030, 1, 2), {1.5})}, {"result": "é"}]


@flow
async def returning(index: int):
    await echo(0)
    return RESULTS[index]


@pytest.mark.parametrize("index", range(len(RESULTS)))
async def test_a_return_ends_the_run_in_the_same_entry_with_the_same_outputs(local, counts, monkeypatch, index):
    engine = local.node.member.host.engine
    await local.run(returning, "first", index=index)
    entries = {}
    for run_id in ("direct", "decided"):
        before = engine.applied
        assert await local.run(returning, run_id, index=index) == RESULTS[index]
        entries[run_id] = engine.applied - before
        monkeypatch.setattr(recording, "MAX_RETURNED_BYTES", 0)
    assert entries["direct"] == entries["decided"] - 1
    assert local.view("direct").outputs == local.view("decided").outputs


@flow
async def stamped() -> list[float]:
    await echo(0)
    now = graft.now().timestamp()
    recorded = await echo(now)
    await graft.signal("go")
    return [recorded, now]


async def test_a_replay_sees_the_time_that_was_predicted(local, counts, gate):
    await local.start(stamped)
    await gate.reached.wait()
    clock = local.runs.wall_time()
    await until(lambda: local.runs.wall_time() > clock + 100)
    gate.opened.set()
    await local.reach("go")
    assert counts == {"whole": 2}
    await local.crash()
    await local.runs.signal("r", "go")
    recorded, replayed = await local.result()
    assert recorded == replayed


async def test_a_slow_activation_holds_the_result_briefly_and_keeps_its_coroutine(local, gate, monkeypatch):
    counts = count_predictions(monkeypatch)
    await local.start(chain, length=2)
    await local.reach("echo", "succeeded")
    assert (counts, "echo-2" in local.steps()) == ({"late": 1}, False)
    gate.opened.set()
    assert await local.result() == 2
    assert probe.calls.count("begin") == 1


async def test_a_slow_last_activation_is_not_repeated(local, gate):
    await local.start(chain, length=1)
    await local.reach("echo", "succeeded")
    gate.opened.set()
    assert await local.result() == 1
    assert probe.calls.count("begin") == 1


@flow
async def hurried() -> list[str]:
    seen = []
    try:
        async with asyncio.timeout(10):
            seen.append(await echo("first"))
            seen.append(await echo("second"))
    except TimeoutError:
        seen.append("late")
    return seen


async def test_a_deadline_that_overtakes_a_held_result_wins(local, counts, gate):
    await local.start(hurried)
    await gate.reached.wait()
    await until(lambda: any(step.reason == "expired" for step in local.steps().values()))
    gate.opened.set()
    assert await local.result() == ["late"]
    assert (counts, "echo-2" in local.steps()) == ({"wrong": 1}, False)


async def test_a_cancellation_that_overtakes_a_held_result_starts_nothing_of_the_prediction(local, counts, gate):
    await local.start(hurried)
    await gate.reached.wait()
    await local.runs.cancel("r")
    gate.opened.set()
    assert (await local.end()).status == "cancelled"
    assert (counts, probe.calls) == ({"wrong": 1}, ["first"])


async def test_a_pause_keeps_the_result_and_drops_the_activation(local, counts, gate):
    await local.start(chain, length=2)
    await gate.reached.wait()
    await local.runs.pause("r")
    gate.opened.set()
    await local.reach("echo", "succeeded")
    assert "echo-2" not in local.steps()
    await local.runs.resume("r")
    assert await local.result() == 2


async def test_a_last_activation_that_a_pause_has_dropped_is_not_repeated(local, counts, gate):
    await local.start(chain, length=1)
    await gate.reached.wait()
    await local.runs.pause("r")
    gate.opened.set()
    await local.reach("echo", "succeeded")
    await local.runs.resume("r")
    assert await local.result() == 1
    assert probe.calls.count("begin") == 1


@task(effect="once")
async def pay() -> int:
    return 1


@flow
async def paying() -> int:
    return await pay()


async def test_the_result_of_a_once_step_is_never_held(local, counts):
    assert await local.run(paying) == 1
    assert not counts


@flow
async def raising() -> None:
    raise KeyError(await echo("missing"))


async def test_a_predicted_failure_keeps_its_exception_and_can_be_retried(local, counts):
    error = await local.fail(raising)
    assert (error.type, counts) == ("python.KeyError", {"whole": 1})
    assert local.view().exception is not None
    await local.runs.retry("r")
    assert (await local.end()).error.type == "python.KeyError"
