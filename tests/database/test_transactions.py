"""`graft.database` against real databases. Each `attempt()` is the context of another attempt of one step."""

import asyncio
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from functools import partial

import psycopg
import pytest
import sqlalchemy
from sqlalchemy import orm

from graft import Context
from graft.database import TransactionError, ahas_committed, atransact, has_committed, prune, transact
from tests.database.banks import amove, execute, move
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

UNCHANGED, MOVED = [100, 0], [70, 30]
SESSIONS = ("sqlalchemy-sqlite", "sqlalchemy-postgresql")
POSTGRESQL = ("psycopg", "sqlalchemy-postgresql")
CORE = ("core-sqlite", "core-postgresql")
DJANGO = ("django-sqlite", "django-postgresql")
hooks = []  # bodies cannot be closures


def only(*drivers):
    marks = {driver: [] if "sqlite" in driver else [pytest.mark.slow] for driver in drivers}
    return pytest.mark.parametrize("bank", [pytest.param(name, marks=marks[name]) for name in drivers], indirect=True)


@pytest.fixture(autouse=True)
def _clear_hooks():
    hooks.clear()


def attempt(key="r1:pay", run_id="r1", started_ms=1, undoes_key=""):
    return Context(run_id, "pay", 1, key, print, undoes_key=undoes_key, run_started_ms=started_ms)


def undo():
    return attempt("r1:pay.undo", undoes_key="r1:pay")


def move_with_hook(connection, cents):
    balance = move(connection, cents)
    return hooks.pop()(connection) if hooks else balance


def pay(bank, ctx=None, cents=30, *, then=None, isolation=None, name=""):
    """Transfer money on a new connection. If the body runs, it ends by returning `then(connection)`."""
    hooks.extend([then] if then else [])
    with bank.connect(isolation) as connection:
        return transact(ctx or attempt(), connection, move_with_hook, cents, name=name)


def ask_committed(bank):
    with bank.connect() as connection:
        return has_committed(undo(), connection)


def fail(connection):
    raise LookupError("declined")


@dataclass
class Receipt:
    amount: Decimal
    days: tuple[date, ...]


@pytest.mark.parametrize("result", [None, {"b": 2**70, "a": "\0é'%s"}, Receipt(Decimal("0.30"), (date(2026, 1, 2),))])
def test_retry_returns_the_exact_result_without_running_the_body(bank, result):
    assert repr(pay(bank, then=lambda _: result)) == repr(result)
    assert repr(pay(bank, then=fail)) == repr(result)
    assert bank.balances() == MOVED


def test_failed_call_records_nothing_and_can_be_repeated(bank):
    ctx = attempt()
    hooks.append(fail)
    with bank.connect() as connection:
        with pytest.raises(LookupError):
            transact(ctx, connection, move_with_hook, 30)
        assert bank.balances() == UNCHANGED
        assert transact(ctx, connection, move_with_hook, 30) == 30
    assert bank.balances() == MOVED


def test_database_error_records_nothing(bank):
    with pytest.raises(Exception, match=r"(?i)check constraint"):
        pay(bank, cents=101)
    assert pay(bank) == 30


@pytest.mark.parametrize(
    ("result", "message"),
    [({"a": [object()]}, r"result\.a\[0\] is a"), ("x" * (1 << 20), "the limit is"), ("\ud800", "cannot be stored")],
    ids=["object", "large", "surrogate"],
)
def test_unstorable_result_rolls_back(bank, result, message):
    with pytest.raises(TransactionError, match=message):
        pay(bank, then=lambda _: result)
    assert bank.balances() == UNCHANGED


def test_other_steps_and_runs_do_not_share_records(bank):
    contexts = [attempt(), attempt("r1:pay~2"), attempt(run_id="team^r1"), attempt(started_ms=2)]
    assert [pay(bank, ctx, 10) for ctx in contexts] == [10, 20, 30, 40]


def test_other_operation_under_the_same_key_is_refused(bank):
    pay(bank)
    with pytest.raises(TransactionError, match="other arguments"):
        pay(bank, cents=31)
    with bank.connect() as connection, pytest.raises(TransactionError, match="another function"):
        transact(attempt(), connection, move, 30)
    assert bank.balances() == MOVED


def test_several_calls_need_names(bank):
    ctx, retry = attempt(), attempt()
    assert pay(bank, ctx) == 30
    with pytest.raises(TransactionError, match="already has a transaction"):
        pay(bank, ctx)
    assert pay(bank, ctx, name="again") == 60
    assert (pay(bank, retry, name="again"), pay(bank, retry)) == (60, 30)
    assert bank.balances() == [40, 60]


# Overlapping attempts


def overlap(bank, second, *, ending=lambda _: "first", isolation=None):
    """Call `second` while an attempt is in its body, and return the futures of both."""
    entered, release, claiming = threading.Event(), threading.Event(), threading.Event()

    def hold(connection):
        entered.set()
        assert release.wait(DEFAULT_TIMEOUT_SECONDS)
        return ending(connection)

    class TracedBank(type(bank)):
        def connect_directly(self, **options):
            connection = super().connect_directly(**options)
            connection.set_trace_callback(lambda statement: "INSERT INTO graft_" in statement and claiming.set())
            return connection

    def is_blocked():
        if bank.driver == "django-sqlite":  # which makes its own connections
            return later.running()
        return claiming.is_set() if bank.is_sqlite else bank.query("SELECT 1 FROM pg_locks WHERE NOT granted")

    with ThreadPoolExecutor() as pool:
        try:
            first = pool.submit(pay, bank, then=hold, isolation=isolation)
            assert entered.wait(DEFAULT_TIMEOUT_SECONDS)
            later = pool.submit(second, TracedBank(*bank) if bank.is_sqlite else bank)
            until_sync(is_blocked)
            assert not later.done()
        finally:
            release.set()
    return first, later


def test_overlapping_attempt_waits_for_the_first_result(bank):
    first, second = overlap(bank, partial(pay, then=fail))
    assert (first.result(), second.result(), bank.balances()) == ("first", "first", MOVED)


@only(*POSTGRESQL)
@pytest.mark.parametrize("isolation", ["REPEATABLE READ", "SERIALIZABLE"])
def test_overlap_at_stricter_isolation_levels(bank, isolation):
    def show(connection):
        return execute(connection, "SHOW transaction_isolation").fetchone()[0].upper()

    first, second = overlap(bank, partial(pay, then=fail, isolation=isolation), ending=show, isolation=isolation)
    assert (first.result(), second.result(), bank.balances()) == (isolation, isolation, MOVED)


def test_overlapping_attempt_takes_over_if_the_first_fails(bank):
    first, second = overlap(bank, pay, ending=fail)
    assert (type(first.exception()), second.result(), bank.balances()) == (LookupError, 30, MOVED)


def test_table_is_created_under_concurrency(bank):
    barrier = threading.Barrier(8, timeout=DEFAULT_TIMEOUT_SECONDS)

    def run(number):
        with bank.connect() as connection:
            barrier.wait()
            return transact(attempt(f"r1:pay[{number % 4}]"), connection, move, 1)

    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(run, range(8))) == [1, 1, 2, 2, 3, 3, 4, 4]


@only("psycopg")
def test_existing_table_needs_no_privilege_to_create(bank):
    pay(bank, attempt("r1:other"), 0)
    ((schema,),) = bank.query("SELECT current_schema()")
    bank.query(f"CREATE ROLE clerk; GRANT USAGE ON SCHEMA {schema} TO clerk")
    bank.query("GRANT SELECT, INSERT, UPDATE ON accounts, graft_transactions TO clerk")
    with bank.connect() as connection:
        connection.execute("SET ROLE clerk")
        connection.commit()
        assert transact(attempt(), connection, move, 30) == 30


# Undo


def test_undo_waits_for_an_open_transaction(bank):
    first, second = overlap(bank, ask_committed)
    assert (first.result(), second.result()) == ("first", True)


def test_step_cannot_commit_after_its_undo(bank):
    assert (ask_committed(bank), ask_committed(bank)) == (False, False)
    with pytest.raises(TransactionError, match="has been undone"):
        pay(bank)
    assert bank.balances() == UNCHANGED


# Misuse


@only("sqlite3", "psycopg", *SESSIONS, *CORE)
def test_open_transaction_is_refused_and_left_open(bank):
    with bank.connect() as connection:
        move(connection, 1)
        with pytest.raises(TransactionError, match="already in a transaction"):
            transact(attempt(), connection, move, 30)
        connection.commit()
    assert bank.balances() == [99, 1]


@only("sqlite3", "psycopg", *SESSIONS, *CORE, "sqlalchemy-pg8000")
def test_autocommit_is_refused(bank):
    with pytest.raises(TransactionError, match="autocommit"):
        pay(bank, isolation="AUTOCOMMIT")
    assert pay(bank) == 30


def roll_back_and_commit(connection):
    execute(connection, "ROLLBACK")
    move(connection, 30)
    execute(connection, "COMMIT")


@pytest.mark.parametrize(
    "ending",
    [lambda db: execute(db, "COMMIT"), roll_back_and_commit, lambda db: fail(roll_back_and_commit(db))],
    ids=["commit", "rollback-commit", "rollback-commit-raise"],
)
def test_body_that_ends_the_transaction_is_never_repeated(bank, ending):
    for call in (partial(pay, then=ending), pay, ask_committed):
        with pytest.raises(TransactionError, match="may be partly applied") as raised:
            call(bank)
    assert bank.balances() == MOVED
    bank.query(raised.value.hint[raised.value.hint.index("DELETE") :])
    assert pay(bank) == 60


@only("psycopg", *SESSIONS)
@pytest.mark.parametrize("method", ["commit", "rollback", "close"])
def test_methods_that_end_the_transaction_apply_nothing(bank, method):
    with pytest.raises((TransactionError, psycopg.Error)):
        pay(bank, then=lambda connection: getattr(connection, method)())
    assert bank.balances() == UNCHANGED
    assert pay(bank) == 30


@only("psycopg")
def test_swallowed_failures_are_not_successes(bank):
    def roll_back(connection):
        raise psycopg.Rollback

    def swallow(connection):
        with suppress(psycopg.Error):
            connection.execute("SELECT 1 / 0")

    with pytest.raises(TransactionError, match="rolled back"):
        pay(bank, then=roll_back)
    with pytest.raises(psycopg.errors.InFailedSqlTransaction):
        pay(bank, then=swallow)
    assert pay(bank) == 30


@only("sqlite3")
def test_bad_arguments_are_refused(bank):
    with bank.connect() as connection:
        for message, call in {
            "step's context": lambda: transact(None, connection, move, 30),
            "not a supported connection": lambda: transact(attempt(), connection.cursor(), move, 30),
            "module level": lambda: transact(attempt(), connection, lambda db: move(db, 30)),
            r"call\.args\[0\]": lambda: transact(attempt(), connection, move, object()),
            "must be a string": lambda: transact(attempt(), connection, move, 30, name=1),
            "takes a `def`": lambda: transact(attempt(), connection, amove, 30),
            "not asynchronous": lambda: asyncio.run(atransact(attempt(), connection, amove, 30)),
            "only in an undo": lambda: has_committed(attempt(), connection),
            "positive timedelta": lambda: prune(connection, older_than=timedelta(0)),
        }.items():
            with pytest.raises(TransactionError, match=message):
                call()
    assert bank.balances() == UNCHANGED


# Features of the libraries


class Base(orm.DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    name: orm.Mapped[str] = orm.mapped_column(primary_key=True)
    cents: orm.Mapped[int]


def open_account(session):
    with suppress(sqlalchemy.exc.IntegrityError), session.begin_nested():
        session.add(Account(name="alice", cents=1))
    with session.begin_nested():
        session.add(Account(name="carol", cents=5))
    session.add(Account(name="dave", cents=6))


@only(*SESSIONS)
def test_orm_objects_and_savepoints(bank):
    for _ in range(2):
        with bank.connect() as session:
            transact(attempt(), session, open_account)
            session.commit()  # no listener remains
    assert bank.balances() == [100, 0, 5, 6]


@only("sqlalchemy-sqlite")
def test_sessions_that_are_not_atomic_are_refused(bank):
    other = bank._replace(address=":memory:").engine()
    with orm.Session(bank.engine(), binds={Account: other}) as session:
        hooks.append(lambda session: session.add(Account(name="carol", cents=5)))
        with pytest.raises(TransactionError, match="only one"):
            transact(attempt(), session, move_with_hook, 30)
    with (
        bank.engine().begin() as outer,
        orm.Session(outer) as session,
        pytest.raises(TransactionError, match="already in a transaction"),
    ):
        transact(attempt(), session, move, 30)
    assert bank.balances() == UNCHANGED


@only("sqlite3", "psycopg")
def test_custom_factories(bank):
    pay(bank)
    with closing(bank.connect_directly()) as connection:
        if isinstance(connection, sqlite3.Connection):
            connection.row_factory, connection.text_factory = lambda cursor, row: {"row": row}, bytes
        else:
            connection.row_factory, connection.cursor_factory = psycopg.rows.dict_row, psycopg.RawCursor
        assert transact(attempt(), connection, move_with_hook, 30) == 30


async def amove_with_hook(connection, cents):
    await amove(connection, cents)
    return await hooks.pop()() if hooks else cents


@only("psycopg", *SESSIONS, "core-postgresql")
def test_async_attempts_are_cancelled_and_overlap(bank):
    async def run():
        async with bank.aconnect() as connection:
            return await atransact(attempt(), connection, amove_with_hook, 30)

    async def main():
        entered = asyncio.Event()
        hooks.append(lambda: entered.set() or asyncio.Future())
        cancelled = asyncio.create_task(run())
        await asyncio.wait_for(entered.wait(), DEFAULT_TIMEOUT_SECONDS)
        cancelled.cancel()
        await asyncio.wait([cancelled])
        assert (cancelled.cancelled(), bank.balances()) == (True, UNCHANGED)
        assert await asyncio.gather(run(), run()) == [30, 30]
        async with bank.aconnect() as connection:
            assert await ahas_committed(undo(), connection)

    asyncio.run(main())
    assert bank.balances() == MOVED


def test_prune_keeps_recent_records_and_unknown_outcomes(bank):
    with bank.connect() as connection:
        assert prune(connection, older_than=timedelta(days=1)) == 0
        pay(bank, attempt("old"))
        with pytest.raises(TransactionError):
            pay(bank, attempt("unknown"), then=lambda db: execute(db, "COMMIT"))
        bank.query("UPDATE graft_transactions SET recorded_at = recorded_at - 90000")
        pay(bank, attempt("recent"))
        assert prune(connection, older_than=timedelta(days=1)) == 1
    assert sorted(bank.query("SELECT step_key FROM graft_transactions")) == [("recent",), ("unknown",)]


@pytest.mark.release
def test_no_library_is_imported():
    code = "import sys, graft.database; print(sorted({'psycopg', 'sqlalchemy', 'sqlite3'} & set(sys.modules)))"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stdout == "[]\n"
