"""The library's functions never reach a real store from a simulation."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal

import pytest

import graft
from graft.errors import InvalidParams, RunConflict, UsageError
from graft.testing import OtherRun, play
from tests.support.terminals import graft_process


@pytest.fixture(autouse=True)
def untouched_store(tmp_path, monkeypatch):
    monkeypatch.setenv("GRAFT_DATA", str(tmp_path / "store"))
    yield
    assert not (tmp_path / "store").exists()


@dataclass
class Order:
    total: Decimal


ORDER = {"order": Order(Decimal("1.10"))}
app = graft.App("shop")


@graft.task
def ship(order: Order) -> str:
    return repr(order.total)


@app.flow
async def fulfil(order: Order) -> str:
    return await ship(order)


@graft.task
def start_missed() -> str:
    return graft.start(fulfil, ORDER, id="order-1").id


@graft.task
async def start_another() -> str:
    return (await graft.astart(fulfil, ORDER)).id


@app.flow
async def sweep() -> None:
    await start_missed()


def test_a_task_starts_its_run_in_the_simulation():
    (other,) = play(sweep, real=True).others
    assert (other.id, other.result()) == ("order-1", "Decimal('1.10')")


def test_an_id_starts_one_run_which_the_flow_finds_at_once():
    @graft.flow
    async def repeats() -> str:
        run = await graft.aget_run(await start_missed(), fulfil)
        await start_missed()
        await start_another()
        await start_another()
        return await run.result()

    run = play(repeats, real=True, mock={ship: lambda order: "mocked"})
    assert (run.result(), len(run.others), run.attempts(ship)) == ("mocked", 3, 3)


def test_a_task_gets_the_errors_of_a_real_start():
    def conflicts():
        start_missed.function()
        graft.start(fulfil, {"order": Order(Decimal(2))}, id="order-1")

    with pytest.raises(RunConflict):
        play(sweep, mock={start_missed: conflicts}).result()
    with pytest.raises(RunConflict):
        play(sweep, real=True, others=[OtherRun(fulfil, {"order": {"total": "2"}}, id="order-1")]).result()

    def misspells():
        with pytest.raises(InvalidParams):
            graft.start(fulfil, {"odrer": 1})
        return ""

    assert play(sweep, mock={start_missed: misspells}).others == ()


def in_thread():
    with ThreadPoolExecutor() as pool:
        pool.submit(graft.get_run, "order-1").result()


@pytest.mark.parametrize(
    "call",
    [
        lambda: graft.run(fulfil, ORDER),
        lambda: graft.start(fulfil, ORDER).result(),
        lambda: graft.start(fulfil, ORDER, namespace="other"),
        lambda: graft.start("unknown"),
        lambda: graft.request_with_start(fulfil, "paid", id="order-1", params=ORDER),
        lambda: graft.resume_runs(fulfil),
        in_thread,
    ],
)
def test_any_other_call_fails_the_test_even_if_the_task_catches_that(call):
    def task():
        with suppress(Exception):
            call()
        return ""

    with pytest.raises(UsageError, match="would reach real runs"):
        play(sweep, mock={start_missed: task})


FLOWS = """
import graft

@graft.task(effect="once")
def ship() -> None:
    with open("shipments", "a") as file:
        file.write("shipped\\n")

@graft.flow
async def fulfil() -> None:
    await ship()

@graft.task
def start_missed() -> None:
    graft.{call}

@graft.flow
async def sweep() -> None:
    await start_missed()
"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("call", "status", "text"),
    [
        ("start(fulfil, id='order-1')", 0, "2 of 2 tasks ran for real"),
        pytest.param("start(fulfil)", 1, "shipments", marks=pytest.mark.release),
        pytest.param("run(fulfil)", 1, "would reach real runs", marks=pytest.mark.release),
    ],
)
def test_real_tasks_start_runs_under_faults(tmp_path, call, status, text):
    (tmp_path / "flows.py").write_text(FLOWS.format(call=call))
    code, out, err = graft_process("sim", "flows.py:sweep", "--real", "--seeds", "6", cwd=tmp_path)
    assert (code, text in out + err) == (status, True), out + err
