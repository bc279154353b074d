"""`graft.database` with frameworks, pools, and bodies that change PostgreSQL's search path or role."""

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from threading import Barrier

import pandas as pd
import psycopg
import pytest
import sqlalchemy
from sqlalchemy import orm

from graft.database import TransactionError, has_committed, prune, transact
from tests.database.banks import execute, move
from tests.database.test_transactions import (  # noqa: F401
    CORE,
    DJANGO,
    MOVED,
    POSTGRESQL,
    UNCHANGED,
    _clear_hooks,
    attempt,
    hooks,
    move_with_hook,
    only,
    pay,
    undo,
)
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

# Search paths and roles


def schema_of(bank):
    return bank.query("SELECT current_schema()")[0][0]


def add_tenant(bank):
    tenant = f"{schema_of(bank)}_tenant"
    bank.query(f"CREATE SCHEMA {tenant}")
    return tenant


def run_statement(statement):
    def run(connection):
        execute(connection, statement)
        return "first"

    return run


@only(*POSTGRESQL, "django-postgresql", "sqlalchemy-pg8000")
@pytest.mark.parametrize("has_table", [False, True])
@pytest.mark.parametrize("command", ["SET LOCAL", "SET"])
def test_a_body_may_change_the_search_path(bank, command, has_table):
    tenant = add_tenant(bank)
    if has_table:
        pay(bank, attempt("r1:other"), 0)
        bank.query(f"CREATE TABLE {tenant}.graft_transactions (LIKE graft_transactions INCLUDING ALL)")
    hooks.append(run_statement(f"{command} search_path TO {tenant}"))
    with bank.connect() as connection:  # as from a pool, which keeps the session's settings
        assert [transact(attempt(), connection, move_with_hook, 30) for _ in range(2)] == ["first"] * 2
    assert (pay(bank), bank.balances()) == ("first", MOVED)


@only(*POSTGRESQL)
def test_a_body_may_change_the_role_and_keeps_it_until_the_commit(bank):
    role = f"{(schema := schema_of(bank))}_role"
    bank.query(f"CREATE ROLE {role}; GRANT USAGE ON SCHEMA {schema} TO {role}")
    bank.query(f"""
        CREATE FUNCTION check_role() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN ASSERT current_user = '{role}'; RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER at_commit AFTER UPDATE ON accounts INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION check_role()
    """)
    hooks.append(run_statement(f"SET LOCAL ROLE {role}"))
    with bank.connect() as connection:
        assert transact(attempt(), connection, move_with_hook, 30) == "first"
        assert execute(connection, "SELECT current_user").fetchone()[0] == "graft"
    assert (pay(bank), bank.balances()) == ("first", MOVED)


@only(*POSTGRESQL, "django-postgresql", "sqlalchemy-pg8000")
def test_attempts_with_different_search_paths_share_the_named_schema(bank):
    home = schema_of(bank)
    schema = f'{home} "100%" :id \\é'
    bank.query('CREATE SCHEMA "{}"'.format(schema.replace('"', '""')))
    elsewhere = bank._replace(address=bank.address.replace(f"={home}", f"={add_tenant(bank)},{home}"))
    for client in (elsewhere, bank):
        with client.connect() as connection:
            assert transact(attempt(), connection, move, 30, schema=schema) == 30
            assert has_committed(undo(), connection, schema=schema)
    with bank.connect() as connection:
        bank.query('UPDATE "{}".graft_transactions SET recorded_at = 0'.format(schema.replace('"', '""')))
        assert prune(connection, older_than=timedelta(days=1), schema=schema) == 1
    assert bank.balances() == MOVED


@only("sqlite3")
@pytest.mark.parametrize(("schema", "message"), [("main", "only for PostgreSQL"), (7, "must be the name")])
def test_an_unusable_schema_is_refused(bank, schema, message):
    with bank.connect() as connection, pytest.raises(TransactionError, match=message):
        transact(attempt(), connection, move, 30, schema=schema)


# SQLAlchemy


@only("sqlalchemy-postgresql")
def test_threads_share_a_scoped_session(bank):
    sessions = orm.scoped_session(orm.sessionmaker(bank.engine()))
    barrier = Barrier(2, timeout=DEFAULT_TIMEOUT_SECONDS)

    def run(key):
        try:
            return transact(attempt(key), sessions, wait_for_other)
        finally:
            sessions.remove()

    hooks.append(barrier)
    with ThreadPoolExecutor(2) as pool:
        assert sorted(pool.map(run, "ab")) == [0, 1]


def wait_for_other(session):
    return hooks[0].wait()


@only("sqlalchemy-sqlite")
def test_flask_sqlalchemy(bank):
    from flask import Flask

    app = Flask("bank")
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{bank.address}"
    db = pytest.importorskip("flask_sqlalchemy").SQLAlchemy(app, engine_options={"poolclass": sqlalchemy.NullPool})
    for _ in range(2):
        with app.app_context():
            assert transact(attempt(), db.session, move, 30) == 30
    assert bank.balances() == MOVED


@only("sqlalchemy-sqlite")
def test_a_session_may_choose_its_engine(bank):
    class RoutingSession(orm.Session):
        def get_bind(self, *args, **options):
            return engine

    engine = bank.engine()
    with RoutingSession() as session:
        assert transact(attempt(), orm.scoped_session(lambda: session), move, 30) == 30
    with pytest.raises(TransactionError, match="no engine"):
        transact(attempt(), orm.Session(), move, 30)


@only(*CORE)
@pytest.mark.parametrize("method", ["commit", "rollback"])
@pytest.mark.parametrize("ignored", [(), TransactionError])
def test_a_core_connection_applies_nothing_if_the_body_ends_the_transaction(bank, method, ignored):
    def end(connection):
        with suppress(ignored):
            getattr(connection, method)()

    hooks.append(end)
    with bank.connect() as connection:
        with pytest.raises(TransactionError, match=r"must not commit|was rolled back"):
            transact(attempt(), connection, move_with_hook, 30)
        assert transact(attempt("r1:other"), connection, move, 0) == 0
        assert transact(attempt(), connection, move_with_hook, 30) == 30
    assert bank.balances() == MOVED


def append_frame(connection):
    pd.DataFrame({"name": ["carol"], "cents": [5]}).to_sql("accounts", connection, if_exists="append", index=False)
    if hooks:
        raise hooks.pop()


@only(*CORE)
def test_to_sql_is_part_of_the_transaction(bank):
    hooks.append(LookupError())
    with bank.connect() as connection:
        with pytest.raises(LookupError):
            transact(attempt(), connection, append_frame)
        assert bank.balances() == UNCHANGED
        for _ in range(2):
            transact(attempt(), connection, append_frame)
    assert bank.balances() == [100, 0, 5]


@only("sqlite3")
def test_to_sql_on_a_sqlite3_connection_names_the_alternative(bank):
    with bank.connect() as connection, pytest.raises(TransactionError) as raised:
        transact(attempt(), connection, append_frame)
    assert "`to_sql` a SQLAlchemy connection" in raised.value.hint


# Django


@only(*DJANGO)
def test_django_transactions(bank):
    from django.db import transaction

    committed = []
    with bank.connect() as connection:
        with transaction.atomic(connection.alias), pytest.raises(TransactionError, match="already in a transaction"):
            transact(attempt(), connection, move, 30)
        for ending in (lambda db: db.commit(), lambda db: db.set_rollback(True)):
            with pytest.raises(transaction.TransactionManagementError):
                pay(bank, then=ending)
        assert bank.balances() == UNCHANGED
        for _ in range(2):
            pay(bank, then=lambda db: db.on_commit(lambda: committed.append(bank.balances())))
        assert connection.get_autocommit()
        execute(connection, "DELETE FROM accounts")
        assert bank.balances() == []
    assert committed == [MOVED]


# PgBouncer


@only(*POSTGRESQL, "core-postgresql")
def test_no_statement_is_prepared_on_the_server(bank):
    """A pooler in transaction mode would send the next transaction to a server connection that lacks them."""
    with bank.connect() as connection:
        if bank.is_session:
            connection.bind = bank.engine(poolclass=sqlalchemy.StaticPool)
        for number in range(8):
            transact(attempt(f"r1:pay[{number}]"), connection, move, number)
        prepared = execute(connection, "SELECT statement FROM pg_prepared_statements").fetchall()
        assert [statement for (statement,) in prepared] == ["SELECT cents FROM accounts WHERE name = 'bob'"]
        if bank.is_session:
            connection.close()
            connection.bind.dispose()


@pytest.fixture
def pgbouncer(postgresql):
    """Start a pooler in transaction mode with two server connections, and yield its address."""
    program = shutil.which("pgbouncer") or pytest.skip("pgbouncer is not installed")
    settings = Path(postgresql, "pgbouncer.ini")
    settings.write_text(
        f"[databases]\npostgres = host={postgresql} user=graft\n[pgbouncer]\nunix_socket_dir = {postgresql}\n"
        "auth_type = any\npool_mode = transaction\ndefault_pool_size = 2\nserver_round_robin = 1\n"
    )
    log = Path(postgresql, "pgbouncer.log")
    command = [program, *(["-u", "nobody"] if os.getuid() == 0 else []), settings]
    with log.open("w") as output, subprocess.Popen(command, stderr=output) as server:
        try:
            until_sync(lambda: "process up" in log.read_text() or server.poll() is not None)
            yield f"host={postgresql} port=6432 user=graft dbname=postgres"
        finally:
            server.kill()


def move_in(connection, schema, number):
    connection.execute(f"UPDATE {schema}.accounts SET cents = cents + 1 WHERE name = 'bob' -- {number}")


@only("psycopg")
def test_pgbouncer_in_transaction_mode(bank, pgbouncer):
    schema = schema_of(bank)
    with psycopg.connect(pgbouncer) as first, psycopg.connect(pgbouncer) as second:
        for number in range(20):
            for connection in (first, second):
                transact(attempt(f"r1:pay[{number}]"), connection, move_in, schema, number, schema=schema)
    assert bank.balances() == [100, 20]
