"""`enqueue_many`: its arguments and options, in tests, steps, flows and simulations."""

import asyncio
import pickle
import sqlite3
from contextlib import closing, suppress
from datetime import timedelta
from decimal import Decimal
from functools import partial
from typing import Annotated

import pytest
import trio

import graft
from graft.errors import IncompleteBatch, InvalidParams, RunConflict, UsageError
from graft.testing import play

app = graft.App("batches", outbox=partial(sqlite3.connect, "batches.db"))
app.on_start(lambda: {"user": "ann"})


@app.task
def echo(value, *rest, **further):
    return value, rest, further


@app.task
def read_user(ctx) -> str:
    return ctx.start_context["user"]


@app.flow
async def count(number: Annotated[int, graft.Param(max=9)]) -> int:
    return number


@app.task
def fan_out(values: list[int], id: str | None = None) -> list[str]:
    return [run.id for run in echo.enqueue_many(echo.using(id=id).prepare(value) for value in values)]


@app.flow
async def fan_out_in_flow(values: list[int]) -> list[int]:
    runs = await echo.using(priority=3).aenqueue_many(echo.prepare(value) for value in values)
    await graft.sleep("1h")
    return [(await run.result())[0] for run in runs]


@app.flow
async def conflict_in_flow() -> list[list[int]]:
    calls = [echo.using(id="in-flow").prepare(1), echo.using(id="in-flow").prepare(2), echo.prepare(3)]
    try:
        await echo.aenqueue_many(calls)
    except IncompleteBatch as error:
        return [list(error.accepted), list(error.refused)]
    return []


@app.flow
async def misuse(mistake: str) -> str:
    try:
        if mistake == "blocking":
            echo.enqueue_many([echo.prepare(1)])
        elif mistake == "connection":
            await echo.using(connection=object()).aenqueue_many([echo.prepare(1)])
        else:
            await echo.aenqueue_many([echo.prepare(1), echo.prepare()])
    except (UsageError, TypeError) as error:
        return str(error)
    return ""


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def recording():
    with app.testing(record=True):
        yield


def test_each_call_gets_exactly_its_arguments_and_handles_are_in_order():
    calls = [echo.prepare((1, 2)), echo.prepare(1, 2), echo.prepare({"value": 1}), echo.prepare(Decimal(1), id=2)]
    with app.testing():
        runs = echo.enqueue_many(iter(calls))
        assert [run.result() for run in runs] == [
            ((1, 2), (), {}),
            (1, (2,), {}),
            ({"value": 1}, (), {}),
            (Decimal(1), (), {"id": 2}),
        ]
        assert [run.created for run in runs] == [True] * 4
        assert echo.enqueue_many([]) == []

        async def main():
            [run] = await read_user.aenqueue_many([read_user.prepare()])
            return await run.result()

        assert asyncio.run(main()) == trio.run(main) == "ann"


@pytest.mark.parametrize("record", [False, True])
def test_names_work_as_in_a_loop_and_a_refusal_stops_no_other_call(record):
    names = [{"id": "a"}, {"alias": "b"}, {"coalesce": "c"}, {}]
    calls = [echo.using(**name).prepare(1) for name in names]
    later = echo.using(delay="1h")
    with app.testing(record=record):
        runs = later.enqueue_many(calls * 2)
        assert [run.created for run in runs] == [True] * 4 + [False, False, False, True]
        assert len({run.id for run in runs}) == 5

        with pytest.raises(IncompleteBatch, match=r"2 accepted \(calls 0, 2\), 1 refused \(call 1\)") as raised:
            later.enqueue_many([echo.prepare(0), echo.using(id="a").prepare(2), echo.prepare(3)])
        with pytest.raises(IncompleteBatch, match="choose another `alias`"):
            later.enqueue_many([echo.using(alias="b").prepare(2)])
    error = raised.value
    assert [type(run) for run in error.accepted.values()] == [graft.Run] * 2
    assert isinstance(error.refused[1], RunConflict)
    assert (error.unknown, error.unsent, [call.args for call in error.remaining]) == ([], [], [(2,)])


def test_the_options_of_a_call_override_those_of_the_batch(recording):
    own = echo.using(id=7, priority=0, queue="slow", delay=None)
    echo.using(priority=5, delay="1h", tenant="acme", queue="bulk").enqueue_many([echo.prepare(1), own.prepare(2)])
    first, second = app.enqueued()
    assert (first.priority, first.queue, first.tenant, first.delay) == (5, "bulk", "acme", timedelta(hours=1))
    assert (second.priority, second.queue, second.tenant, second.delay) == (0, "slow", "acme", timedelta(hours=1))
    assert second.run_id == "7"


@pytest.mark.parametrize(
    ("call", "error", "message"),
    [
        ((1,), TypeError, r"expected the result of `echo.prepare\(…\)`, not tuple"),
        ({"value": 1}, TypeError, "expected the result of"),
        (echo.prepare(), TypeError, "echo.*missing a required argument"),
        (echo.prepare(lambda: 1), InvalidParams, "the argument `value`"),
        (read_user.prepare(), UsageError, "this is a call of `read_user`"),
        (echo.using(id="a b").prepare(1), UsageError, ".*id"),
        (echo.using(id="last").prepare(1), UsageError, "the id 'last' is reserved"),
        (echo.using(id="a", alias="b").prepare(1), UsageError, "`id` and `alias`"),
        (echo.using(delay="soon").prepare(1), UsageError, "`delay`"),
        (echo.using(connection=object()).prepare(1), UsageError, "`connection` is not an option of one call"),
    ],
)
def test_a_bad_call_is_named_before_any_is_sent(recording, call, error, message):
    with pytest.raises(error, match=rf"^calls\[1\]: {message}"):
        echo.enqueue_many([echo.prepare(0), call])
    assert app.enqueued() == []


def test_the_params_of_a_flow_are_validated_before_any_is_sent(recording):
    with pytest.raises(InvalidParams, match=r"^calls\[2\]: "):
        count.enqueue_many(map(count.prepare, [8, 9, 10]))
    assert app.enqueued() == []


@pytest.mark.parametrize(
    ("options", "message"),
    [
        *(({name: "a"}, rf"echo.using\({name}=…\).prepare") for name in ("id", "alias", "coalesce")),
        ({"timeout": "1s"}, "option of a step"),
        ({"priority": 1000}, "^`priority` must"),
    ],
)
def test_bad_options_of_a_batch_are_refused(recording, options, message):
    with pytest.raises((UsageError, TypeError), match=message):
        echo.using(**options).enqueue_many([echo.prepare(1)])


def test_one_call_is_not_a_batch(recording):
    with pytest.raises(TypeError, match="takes an iterable"):
        echo.enqueue_many(echo.prepare(1))


def test_a_recording_test_lists_only_the_batches_that_commit(recording):
    with closing(sqlite3.connect("batches.db")) as db:
        for values in ([1, 2], [3, 4]):
            with suppress(KeyError), db:
                echo.using(connection=db).enqueue_many(map(echo.prepare, values))
                {3: "commits"}[values[0]]
    assert [call.params["value"] for call in app.enqueued()] == [3, 4]


def test_an_eager_test_settles_after_the_batch_and_a_task_can_enqueue_one():
    with app.testing(eager=True):
        [run] = fan_out.enqueue_many([fan_out.prepare([1, 2])])
        assert [other.status for other in app.runs()] == ["succeeded"] * 3
        assert [graft.get_run(id).result()[0] for id in run.result()] == [1, 2]
        with pytest.raises(graft.RunFailed, match=r"1 refused \(call 1\)"):
            fan_out.enqueue([1, 2], "same")


def test_in_a_flow_each_start_is_a_step():
    with app.testing():
        run = fan_out_in_flow.enqueue([1, 2, 3])
        app.advance("1h")
        assert run.result() == [1, 2, 3]
        assert len(app.runs()) == 4
        assert "an async flow cannot call `enqueue_many`" in misuse.enqueue("blocking").result()
        assert "a flow cannot pass `connection`" in misuse.enqueue("connection").result()
        assert misuse.enqueue("arguments").result().startswith("calls[1]: echo(): missing")
        assert len(app.runs()) == 7
        assert conflict_in_flow.enqueue().result() == [[0, 2], [1]]


def test_batches_of_flows_and_tasks_stay_in_a_simulation():
    assert play(fan_out_in_flow, params={"values": [1, 2]}, real=True).result() == [1, 2]
    assert play(conflict_in_flow, real=True).result() == [[0, 2], [1]]

    def starts(values):
        with pytest.raises(TypeError, match=r"^calls\[1\]"):
            echo.enqueue_many([echo.prepare(0), echo.prepare()])
        with pytest.raises(IncompleteBatch, match=r"1 refused \(call 1\)"):
            echo.enqueue_many(map(echo.using(id="same").prepare, [1, 2]))
        with closing(sqlite3.connect("batches.db")) as db:
            echo.using(connection=db).enqueue_many([echo.prepare(3)])
            db.rollback()
            echo.using(connection=db).enqueue_many([echo.prepare(4), echo.prepare(5)])
            db.commit()
        return []

    played = play(fan_out, params={"values": []}, real=True, mock={fan_out: starts})
    assert sorted(other.result()[0] for other in played.others) == [1, 4, 5]


@pytest.mark.parametrize("value", ["caf\udce9", ["caf\udce9"], {"caf\udce9": 1}, ("caf\udce9",)], ids=ascii)
def test_a_lone_surrogate_is_refused_by_name(recording, value):
    with closing(sqlite3.connect("batches.db")) as db:
        for task in (echo, echo.using(connection=db)):
            with pytest.raises(InvalidParams, match=r"^the argument `value` .*\\udce9"):
                task.enqueue(value)
            with pytest.raises(InvalidParams, match="lone surrogate"):
                task.enqueue(1, other=value)
            with pytest.raises(UnicodeEncodeError, match=r"^calls\[1\]: the argument `value` ") as raised:
                task.enqueue_many([echo.prepare(0), echo.prepare(value)])
    assert str(pickle.loads(pickle.dumps(raised.value))) == str(raised.value)
    assert app.enqueued() == []


@pytest.mark.parametrize("target", [echo, count])
def test_an_incomplete_batch_survives_pickling(target):
    with app.testing():
        with pytest.raises(IncompleteBatch) as raised:
            target.enqueue_many(map(target.using(id="same").prepare, [1, 2]))
        error = pickle.loads(pickle.dumps(raised.value))
        assert str(error) == str(raised.value)
        assert error.accepted[0].result() == raised.value.accepted[0].result()
        assert error.remaining[0]._drawn_id == raised.value.remaining[0]._drawn_id
        with pytest.raises(IncompleteBatch, match="1 refused"):
            target.enqueue_many(error.remaining)


def test_an_async_generator_has_to_be_collected(recording):
    async def calls():
        yield echo.prepare(1)

    with pytest.raises(TypeError, match=r"await echo.aenqueue_many\(\[call async for call in calls\]\)"):
        asyncio.run(echo.aenqueue_many(calls()))
