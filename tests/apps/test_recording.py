"""`app.testing(record=True)`, which validates and lists starts without an engine."""

import asyncio
import sqlite3
import threading
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta

import pytest
import trio

import graft
from graft.errors import GraftError, InvalidParams, RunConflict, UsageError
from graft.sdk.client_threads import client_threads
from graft.sdk.direct.routes import routes
from graft.sdk.processes import engines
from graft.testing import EnqueuedCall
from tests.support.postgresql import postgresql  # noqa: F401

app = graft.App("recorded")
executed = []


@dataclass
class Post:
    tags: list[str]
    day: date


class Connection:
    """A value that has a codec, and that `deepcopy` refuses."""

    def __init__(self, host):
        self.host = host
        self.lock = threading.Lock()


graft.register_codec(
    Connection,
    write=lambda value, file: file.write(value.host.encode()),
    read=lambda file: Connection(file.read().decode()),
)


@app.task(queue="federation")
def broadcast(post_id: int, note: str = "", *rest, **further) -> None:
    executed.append(post_id)


@app.flow
async def publish(post: Post, count: int = 1) -> None:
    await broadcast(count)


@app.flow
def dag(count: int):
    return broadcast(count)


@app.flow(concurrency={"key": graft.expression("params.order.customer"), "limit": 1})
async def keyed(order: dict) -> None:
    await graft.sleep("1d")


@app.flow
async def idle(count: int, note: str = "") -> None:
    await graft.sleep("1d")


@graft.flow
async def plain() -> None:
    pass


@pytest.fixture
def recording(monkeypatch, tmp_path):
    """Record, and fail if anything starts an engine, connects to a store or creates a file."""

    def fail(*arguments):
        pytest.fail("a recording test has reached an engine")

    monkeypatch.setattr(engines, "submit", fail)
    monkeypatch.setattr(client_threads, "submit", fail)
    monkeypatch.setattr(routes, "find", fail)
    monkeypatch.setenv("GRAFT_DATA", str(tmp_path / "real"))
    monkeypatch.delenv("GRAFT_SERVER", raising=False)
    monkeypatch.chdir(tmp_path)
    executed.clear()
    with app.testing(record=True):
        yield
        assert app._presence.worker is None
    assert not executed
    assert not list(tmp_path.iterdir())


def test_an_enqueue_is_listed_and_runs_nothing(recording):
    run = broadcast.enqueue(7)
    assert run.created is True
    assert app.enqueued() == [EnqueuedCall("broadcast", {"post_id": 7}, run.id)]
    assert app.enqueued() == app.enqueued()


def test_each_block_has_its_own_calls():
    for number in range(2):
        with app.testing(record=True) as test:
            broadcast.using(id="same").enqueue(number)
            assert [call.params for call in test.enqueued()] == [{"post_id": number}]


def test_a_call_has_its_options(recording):
    due = datetime(2100, 1, 1, tzinfo=UTC)
    broadcast.using(id="post-1", priority=5, tenant=42, delay="1h", queue="bulk").enqueue(1, "hi", 3, to="ann")
    aliased = broadcast.using(alias="latest", delay=due).enqueue(post_id=2)
    shared = broadcast.using(coalesce="sync").enqueue(3)
    params = {"post_id": 1, "note": "hi", "star_args": [3], "star_kwargs": {"to": "ann"}}
    assert app.enqueued() == [
        EnqueuedCall("broadcast", params, "post-1", queue="bulk", priority=5, tenant="42", delay=timedelta(hours=1)),
        EnqueuedCall("broadcast", {"post_id": 2}, aliased.id, alias="latest", delay=due),
        EnqueuedCall("broadcast", {"post_id": 3}, shared.id, coalesce="sync"),
    ]


def test_arguments_are_listed_as_they_were_at_the_call(recording):
    post = Post(["a"], date(2026, 1, 2))
    connection = Connection("first")
    publish.enqueue(post)
    broadcast.enqueue(1, post=post, through=connection)
    post.tags.append("b")
    connection.host = "second"
    flow_call, task_call = app.enqueued()
    assert flow_call.params == {"post": Post(["a"], date(2026, 1, 2))}
    assert task_call.params["star_kwargs"]["post"] == flow_call.params["post"]
    assert task_call.params["star_kwargs"]["through"].host == "first"


def test_starts_of_flows_are_listed(recording):
    graft.start(idle, {"count": 1}, priority=3)
    graft.start("idle", {"count": 2})
    dag.enqueue(3)
    listed = [(call.name, call.params["count"], call.priority) for call in app.enqueued()]
    assert listed == [("idle", 1, 3), ("idle", 2, 0), ("dag", 3, 0)]


@pytest.mark.parametrize("run", [lambda main: asyncio.run(main()), trio.run], ids=["asyncio", "trio"])
def test_async_code_records_even_if_it_enters_the_app(run):
    async def main():
        async with app.testing(record=True), app:
            handle = await broadcast.aenqueue(1)
            await graft.astart(publish, {"post": Post([], date(2026, 1, 2))})
            assert app._presence.worker is None
            with pytest.raises(UsageError, match="needs an engine"):
                await handle.result()
            return [call.name for call in await app.aenqueued()]

    assert run(main) == ["broadcast", "publish"]


def _cycle():
    items = []
    items.append(items)
    return items


def _twice(option, second, flow=idle):
    idle.using(**option).enqueue(1)
    return flow.using(**option).enqueue(second)


STARTS = [
    lambda: broadcast.enqueue(),
    lambda: broadcast.enqueue("seven"),
    lambda: broadcast.enqueue(lambda: 1),
    lambda: broadcast.enqueue(threading.Lock()),
    lambda: broadcast.enqueue(_cycle()),
    lambda: broadcast.enqueue(1, "\ud800"),
    lambda: broadcast.enqueue(2**80, ratio=float("nan")),
    lambda: broadcast.using(priority=999).enqueue(1),
    lambda: broadcast.using(delay="soon").enqueue(1),
    lambda: broadcast.using(id="a b").enqueue(1),
    lambda: broadcast.using(id="last").enqueue(1),
    lambda: broadcast.using(id="a", alias="b").enqueue(1),
    lambda: broadcast.using(timeout="1s").enqueue(1),
    lambda: broadcast.using(connection=object()).enqueue(1),
    lambda: broadcast.using(queue="a b").enqueue(1),
    lambda: idle.using(queue="bulk").enqueue(1),
    lambda: idle.enqueue("seven"),
    lambda: idle.enqueue(1, "\ud800"),
    lambda: idle.using(id="invalid").enqueue(None),
    lambda: publish.enqueue({"tags": [], "day": "never"}),
    lambda: keyed.enqueue({}),
    lambda: graft.start(idle),
    lambda: graft.start(idle, {"count": 1, "unknown": 2}),
    lambda: graft.start(broadcast, {"post_id": "seven"}),
    lambda: graft.start(idle, {"count": 1}, executor="process"),
    lambda: _twice({"id": "repeated"}, 1),
    lambda: _twice({"id": "other-params"}, 2),
    lambda: _twice({"id": "other-flow"}, 1, dag),
    lambda: _twice({"alias": "repeated"}, 1),
    lambda: _twice({"alias": "other-params"}, 2),
    lambda: _twice({"coalesce": "repeated", "delay": "1d"}, 1),
    lambda: _twice({"coalesce": "other-params", "delay": "1d"}, 2),
    lambda: _twice({"coalesce": "other-flow", "delay": "1d"}, 1, dag),
]


def _outcome(start):
    try:
        return start().created
    except RunConflict:
        return RunConflict
    except (GraftError, TypeError, ValueError) as error:
        return type(error), str(error)


def test_starts_are_accepted_and_refused_as_by_an_engine():
    with app.testing(record=True):
        recorded = list(map(_outcome, STARTS))
    with app.testing():
        assert recorded == list(map(_outcome, STARTS))
    assert {True, False, RunConflict} < set(recorded)


def test_a_refused_start_is_not_listed_and_a_repeated_one_is(recording):
    with pytest.raises(InvalidParams):
        broadcast.enqueue(lambda: 1)
    first, second = (broadcast.using(coalesce="sync").enqueue(1) for _ in range(2))
    with pytest.raises(RunConflict, match="already has this `coalesce`"):
        broadcast.using(coalesce="sync").enqueue(2)
    assert [call.run_id for call in app.enqueued()] == [first.id, second.id] == [first.id, first.id]


@pytest.mark.parametrize(
    "call",
    [
        lambda run: run.result(),
        lambda run: run.status(),
        lambda run: run.cancel(),
        lambda run: run.cancel(missing_ok=True),
        lambda run: run.signal("go"),
        lambda run: run.request("go"),
        lambda run: next(run.events()),
        lambda run: graft.get_run(run.id),
        lambda run: graft.run(idle, {"count": 1}),
        lambda run: graft.signal_with_start(idle, "go", id="a", params={"count": 1}),
        lambda run: graft.resume_runs(idle),
        lambda run: app.settle(),
        lambda run: app.advance("1h"),
        lambda run: app.runs(),
    ],
)
def test_what_needs_an_engine_fails_at_once(recording, call):
    run = broadcast.enqueue(1)
    with pytest.raises(UsageError, match=r"needs an engine, and `app.testing\(record=True\)` has none"):
        call(run)
    assert len(app.enqueued()) == 1


def test_a_handle_needs_an_engine_after_the_block_too():
    with app.testing(record=True):
        run = broadcast.enqueue(1)
    with pytest.raises(UsageError, match="needs an engine"):
        run.result()


def test_no_call_reaches_a_real_store(recording, tmp_path):
    other = graft.App("other")
    task = other.task(broadcast.function)
    calls = [
        lambda: graft.start(plain),
        lambda: graft.start(idle, {"count": 1}, data=tmp_path / "real"),
        lambda: graft.get_run("a", data=tmp_path / "real"),
        lambda: task.enqueue(1),
    ]
    for call in calls:
        with pytest.raises(UsageError, match=r"would reach .*real"):
            call()
    with other.testing(record=True):
        task.enqueue(1)
        assert (len(other.enqueued()), app.enqueued()) == (1, [])


def test_misuse_of_the_mode_is_explained():
    with pytest.raises(UsageError, match="mutually exclusive"):
        app.testing(eager=True, record=True)
    with pytest.raises(UsageError, match="`record` must be True or False"):
        app.testing(record="yes")
    with pytest.raises(UsageError, match="only for tests") as raised:
        app.enqueued()
    assert "record=True" in raised.value.hint
    with app.testing(), pytest.raises(UsageError, match="records no calls"):
        app.enqueued()


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.slow)])
def connect(request, tmp_path):
    if request.param == "sqlite":
        return lambda: sqlite3.connect(tmp_path / "site.db")
    import psycopg

    host = request.getfixturevalue("postgresql")
    with psycopg.connect(host=host, port=5432, user="graft", dbname="postgres", autocommit=True) as connection:
        connection.execute("CREATE DATABASE recording")
    return lambda: psycopg.connect(host=host, port=5432, user="graft", dbname="recording")


def test_a_start_in_the_outbox_is_listed_once_it_has_committed(connect):
    site = graft.App("site", outbox=connect)
    task = site.task(broadcast.function)
    with site.testing(record=True), closing(connect()) as connection:
        task.using(connection=connection).enqueue(1)
        assert site.enqueued() == []
        connection.rollback()
        assert site.enqueued() == []

        run = task.using(connection=connection, id="kept", delay="1h").enqueue(2)
        task.enqueue(3)
        assert [call.params["post_id"] for call in site.enqueued()] == [3]
        connection.commit()
        assert site.enqueued()[0] == EnqueuedCall("broadcast", {"post_id": 2}, "kept", delay=timedelta(hours=1))
        with pytest.raises(UsageError, match="needs an engine"):
            run.result()

        task.using(connection=connection, id="kept").enqueue(4)
        connection.commit()
        with pytest.raises(RunConflict):
            site.enqueued()

        task.using(connection=connection).enqueue(5)
        assert site.relay_outbox(connection) == 1
        connection.rollback()
        assert [call.params["post_id"] for call in site.enqueued()] == [2, 3, 5]


def test_a_test_that_does_not_use_the_outbox_needs_no_database():
    site = graft.App("site", outbox=lambda: pytest.fail("it has connected"))
    task = site.task(broadcast.function)
    with site.testing(record=True):
        task.enqueue(1)
        assert len(site.enqueued()) == 1
