"""Starts that commit with the caller's transaction, and their relay."""

import asyncio
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from datetime import date
from decimal import Decimal
from functools import partial
from typing import Annotated

import pytest
from opentelemetry.sdk.trace import TracerProvider

import graft
from graft.apps import relay
from graft.database import TransactionError, create_outbox
from graft.errors import GraftError, InvalidParams, RunConflict, UnknownRun, UsageError
from graft.sdk import handles
from graft.sdk.database_drivers import adapt
from graft.sdk.outbox import table
from tests.support.waiting import until_sync

on_sqlite = pytest.mark.parametrize("bank", ["sqlite3"], indirect=True)
on_postgresql = pytest.mark.parametrize("bank", [pytest.param("psycopg", marks=pytest.mark.release)], indirect=True)

# Its worker polls an empty database, so each test decides when rows are relayed.
app = graft.App("bank", outbox=partial(sqlite3.connect, ":memory:"))
app.on_start(lambda: {"teller": "ann"})
posted = []


@app.task
def echo(ctx, *args, **kwargs):
    return args, kwargs, ctx.start_context["teller"]


@app.task
def read_trace(ctx) -> str:
    return ctx.traceparent


@app.task
def post(cents: int) -> int:
    posted.append(cents)
    return cents


@app.flow
async def audit(pin: Annotated[str, graft.Param(secret=True)] = "") -> str:
    return await graft.signal("verdict")


@app.flow(concurrency={"limit": 1})
async def post_in_order(cents: int) -> int:
    return await post(cents)


async def double(n: int) -> int:
    return 2 * n


@pytest.fixture(scope="module", autouse=True)
def entered():
    with app.testing():
        yield


@pytest.fixture
def db(bank):
    posted.clear()
    with bank.connect() as connection:
        create_outbox(connection)
        yield connection


@contextmanager
def transaction(bank, connection):
    if bank.driver.startswith("django"):
        from django.db.transaction import atomic

        with atomic(using=connection.alias):
            yield
        return
    try:
        yield
        connection.commit()
    finally:
        connection.rollback()


def test_a_run_starts_only_if_its_transaction_commits(bank, db):
    with suppress(ZeroDivisionError), transaction(bank, db):
        lost = post.using(connection=db).enqueue(1)
        raise ZeroDivisionError
    with transaction(bank, db):
        kept = post.using(connection=db).enqueue(2)
        assert bank.query("SELECT id FROM graft_outbox") == []
    assert app.relay_outbox(db) == 1
    assert bank.query("SELECT id FROM graft_outbox") == []
    assert kept.result() == 2
    with pytest.raises(UnknownRun):
        graft.get_run(lost.id, post)


@pytest.mark.release
@pytest.mark.parametrize("bank", ["psycopg", "sqlalchemy-sqlite", "core-postgresql"], indirect=True)
def test_async_connections(bank, db):
    async def main():
        async with bank.aconnect() as connection:
            await post.using(connection=connection).aenqueue(1)
            await connection.rollback()
            run = await post.using(connection=connection).aenqueue(2)
            [other] = await post.using(connection=connection).aenqueue_many([post.prepare(4)])
            await connection.commit()
            with pytest.raises(TransactionError, match="`aenqueue` takes an async connection"):
                post.using(connection=connection).enqueue(3)
        assert app.relay_outbox(db) == 2
        return await run.result(), await other.result()

    assert asyncio.run(main()) == (2, 4)


def test_a_batch_is_one_statement_of_its_transaction(bank, db, monkeypatch):
    with suppress(ZeroDivisionError), transaction(bank, db):
        post.using(connection=db).enqueue_many(map(post.prepare, range(40)))
        raise ZeroDivisionError
    values = [1, "'\"\\\0 :now %s é😀", Decimal("1.10"), None]
    statements = []
    own_driver = adapt(db, is_async=False, async_hint="")
    execute = type(own_driver).execute

    def record(driver, statement, parameters):
        if driver.connection is own_driver.connection:  # The worker's relay thread polls through the same class.
            statements.append(statement)
        return execute(driver, statement, parameters)

    with monkeypatch.context() as patch, transaction(bank, db):
        patch.setattr(type(own_driver), "execute", record)
        calls = [*map(echo.prepare, values), echo.using(id="007").prepare(), echo.using(alias="batch").prepare()]
        runs = echo.using(connection=db).enqueue_many(calls)
        assert bank.query("SELECT id FROM graft_outbox") == []
    assert len(statements) == 1
    assert bank.query("SELECT run_id FROM graft_outbox ORDER BY id")[:5] == [(run.id,) for run in runs[:5]]
    with transaction(bank, db):
        table.delete_tokens(adapt(db, is_async=False, async_hint=""), [runs.pop(4)._run._outbox_token])
    assert app.relay_outbox(db) == 5
    assert [run.result() for run in runs] == [*(((value,), {}, "ann") for value in values), ((), {}, "ann")]
    assert all(run.created for run in runs)


@on_sqlite
def test_a_batch_with_a_bad_call_inserts_nothing(db):
    with pytest.raises(InvalidParams, match=r"^calls\[1\]: the arguments take"):
        echo.using(connection=db).enqueue_many([echo.prepare(1), echo.prepare("x" * (2 << 20))])
    with pytest.raises(InvalidParams, match=r"^calls\[1\]: the param `pin` is secret"):
        audit.using(connection=db).enqueue_many([audit.prepare(), audit.prepare("1234")])
    assert db.execute("SELECT count(*) FROM graft_outbox").fetchall() == [(0,)]


@on_sqlite
def test_a_large_batch_takes_several_statements_and_a_failure_says_how_far_it_got(db):
    db.execute("CREATE UNIQUE INDEX one_row_per_run ON graft_outbox (run_id)")
    calls = [echo.using(id=id).prepare("x" * 1_000_000) for id in "abcdefa"]
    with pytest.raises(sqlite3.IntegrityError, match=r"already inserted calls\[:4\]"):
        echo.using(connection=db).enqueue_many(calls)
    assert db.execute("SELECT run_id FROM graft_outbox ORDER BY id").fetchall() == [(id,) for id in "abcd"]


@on_sqlite
def test_a_run_continues_the_trace_of_its_row_and_not_that_of_the_relay(db):
    tracer = TracerProvider(shutdown_on_exit=False).get_tracer("bank")
    with tracer.start_as_current_span("request") as request:
        traced = read_trace.using(connection=db).enqueue()
    untraced = read_trace.using(connection=db).enqueue()
    with tracer.start_as_current_span("relay"):
        assert app.relay_outbox(db) == 2
    assert traced.result().startswith(f"00-{request.context.trace_id:032x}-{request.context.span_id:016x}-")
    assert untraced.result() == ""


@on_sqlite
def test_a_pass_in_an_open_transaction_keeps_arguments_options_and_context(db):
    run = echo.using(connection=db, id="exact").enqueue(Decimal("1.10"), (1, "\0"), day=date(2030, 1, 2))
    delayed = post.using(connection=db, delay="1d").enqueue(1)
    assert app.relay_outbox(db) == 2
    assert db.in_transaction
    assert run.result() == ((Decimal("1.10"), (1, "\0")), {"day": date(2030, 1, 2)}, "ann")
    assert (run.id, delayed.status()) == ("exact", "queued")


@on_sqlite
def test_rows_that_are_relayed_again_do_not_restart_their_alias(db):
    first = audit.using(connection=db, alias="yearly").enqueue()
    second = audit.using(connection=db, alias="yearly").enqueue()
    address = second.id
    db.commit()
    db.execute("BEGIN")
    assert app.relay_outbox(db) == 2
    db.rollback()  # The relay dies before its deletion commits.
    second.signal("verdict", "clean")
    assert first.result() == "clean"
    assert app.relay_outbox(db) == 2
    assert first.id == second.id == graft.get_run(address).id == graft.get_run(alias="yearly").id


@on_sqlite
def test_starts_with_a_concurrency_key_keep_their_order(db):
    runs = [post_in_order.using(connection=db).enqueue(n) for n in range(8)]
    app.relay_outbox(db)
    assert [run.result() for run in runs] == posted


@on_sqlite
def test_refused_rows_block_no_other_and_are_reported_once(db, caplog, monkeypatch):
    monkeypatch.setattr(relay, "RETRY_SECONDS", (0,))
    for n in range(table.BATCH_SIZE + 1):
        post.using(connection=db).enqueue(n)
    db.execute("UPDATE graft_outbox SET flow = 'upcoming'")
    db.execute("""UPDATE graft_outbox SET flow = 'post', payload = '{"future": 1}' WHERE id = 1""")
    run = post.using(connection=db).enqueue(-1)
    assert [app.relay_outbox(db), app.relay_outbox(db)] == [1, 0]
    assert run.result() == -1
    assert caplog.text.count("has no task or flow `upcoming`") == table.BATCH_SIZE
    assert "cannot read the payload" in db.execute("SELECT error FROM graft_outbox WHERE id = 1").fetchone()[0]

    db.execute("DELETE FROM graft_outbox WHERE id != 2")
    db.execute("UPDATE graft_outbox SET flow = 'post'")
    assert app.relay_outbox(db) == 1
    with pytest.raises(UsageError, match="cannot read the payload"):
        app.settle()
    for _ in range(table.BATCH_SIZE - 1):
        with pytest.raises(GraftError, match="has no task or flow `upcoming`"):
            app.settle()


def test_a_conflicting_id_is_not_retried_and_gets_no_other_result(bank, db, monkeypatch):
    with transaction(bank, db):
        first, repeat, conflict = (post.using(connection=db, id=bank.driver).enqueue(n) for n in (1, 1, 2))
    assert app.relay_outbox(db) == 2
    assert [first.result(), repeat.result(), posted] == [1, 1, [1]]
    [(retry_at, error)] = bank.query("SELECT retry_at, error FROM graft_outbox")
    assert retry_at is None
    assert "different params" in error
    driver = adapt(db, is_async=False, async_hint="")
    with driver.atomic():
        assert table.count_refused(driver, table.recipient_at(app.name, app.location))[0] == 1
    with pytest.raises(TimeoutError, match="has not arrived from the outbox"):
        conflict.result(timeout=0)
    monkeypatch.setattr(handles, "RELAY_SECONDS", 0.01)
    with pytest.raises(UnknownRun, match=r"graft_outbox\.error"):
        conflict.result()
    with pytest.raises(RunConflict, match="different params"):
        app.settle()


@on_sqlite
@pytest.mark.parametrize("owner", ["app = 'other'", "namespace = 'default'"])
def test_the_rows_of_other_apps_and_of_real_workers_are_left(db, owner):
    post.using(connection=db).enqueue(1)
    db.execute(f"UPDATE graft_outbox SET {owner}")
    assert app.relay_outbox(db) == 0
    assert db.execute("SELECT refusals FROM graft_outbox").fetchall() == [(0,)]


@on_sqlite
def test_invalid_starts_write_nothing(db):
    with pytest.raises(InvalidParams, match="cents"):
        post_in_order.using(connection=db).enqueue("many")
    with pytest.raises(InvalidParams, match="cents"):
        post.using(connection=db).enqueue(object())
    with pytest.raises(InvalidParams, match="the limit is"):
        echo.using(connection=db).enqueue("x" * (1 << 20))
    with pytest.raises(InvalidParams, match="`pin` is secret"):
        audit.using(connection=db).enqueue("1234")
    with pytest.raises(TransactionError, match="not a supported connection"):
        post.using(connection="bank.db").enqueue(1)
    with pytest.raises(UsageError, match="this app has none"):
        graft.App("plain").flow(double).using(connection=db).enqueue(1)
    with pytest.raises(UsageError, match="must be a `def` function"):
        graft.App("plain", outbox=db)
    assert db.execute("SELECT id FROM graft_outbox").fetchall() == []


def test_a_caller_does_not_create_the_table(bank):
    hint = "manage.py migrate" if "django" in bank.driver else "create_outbox"
    with bank.connect() as connection, pytest.raises(TransactionError, match=hint):
        post.using(connection=connection).enqueue(1)


@on_sqlite
def test_a_caller_does_not_contact_graft(db, tmp_path):
    offline = graft.App("offline", data=tmp_path / "absent", namespace="eu", outbox=app.outbox)
    offline.flow(double).using(connection=db).enqueue(1)
    assert db.execute("SELECT app, namespace FROM graft_outbox").fetchall() == [("offline", "eu")]
    assert not (tmp_path / "absent").exists()


@on_postgresql
def test_rows_may_commit_out_of_order(bank, db):
    with bank.connect() as slow:
        early = post.using(connection=slow).enqueue(1)
        with db.transaction():
            post.using(connection=db).enqueue(2)
        assert app.relay_outbox(db) == 1
        slow.commit()
    assert app.relay_outbox(db) == 1
    assert early.result() == 1


@on_postgresql
def test_workers_can_create_the_table_at_the_same_time(bank):
    with ExitStack() as stack, ThreadPoolExecutor(8) as pool:
        list(pool.map(create_outbox, [stack.enter_context(bank.connect()) for _ in range(8)]))
    assert bank.query("SELECT id FROM graft_outbox") == []


@pytest.mark.parametrize(
    "bank",
    ["sqlite3", *(pytest.param(name, marks=pytest.mark.release) for name in ("psycopg", "sqlalchemy-postgresql"))],
    indirect=True,
)
def test_a_worker_creates_the_table_and_relays_across_failures(bank, caplog, monkeypatch):
    from sqlalchemy.orm import sessionmaker

    monkeypatch.setattr(relay, "RECONNECT_SECONDS", 0.01)
    live = graft.App("live", outbox=sessionmaker(bank.engine()) if bank.is_session else bank.connect_directly)
    flow = live.flow(double)
    with live.testing(), bank.connect() as connection:
        bank.query("DROP TABLE graft_outbox")
        until_sync(lambda: "cannot be relayed" in caplog.text)
        create_outbox(connection)
        with transaction(bank, connection):
            run = flow.using(connection=connection).enqueue(21)
        assert run.result() == 42
        until_sync(lambda: bank.query("SELECT id FROM graft_outbox") == [])


@pytest.mark.release
def test_entering_fails_if_the_outbox_is_not_a_connection():
    wrong = graft.App("wrong", outbox=lambda: "bank.db")
    wrong.flow(double)
    with pytest.raises(TransactionError, match=r"`outbox`: .* is not a supported connection"), wrong.testing():
        pass
