"""The PostgreSQL protocol between real drivers and a real server, with a scripted task behind the requests."""

import asyncio
import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psycopg
import pytest
from psycopg.pq import TransactionStatus

from graft.sim.services.links import Verdict
from graft.sim.services.postgresql.statements import Role, split_statements
from graft.sim.services.proxy import Proxy
from graft.sim.services.servers import provide_servers
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

SERVICES = (("DATABASE_URL", "postgresql"),)
SCHEMA = """
    create table t (n int unique deferrable initially deferred);
    create function add(int) returns void language sql as 'insert into t values ($1)';
"""


class ScriptedTask:
    """A sender that gets the `verdicts` in turn, and then proceeds."""

    def __init__(self, *verdicts):
        self.verdicts = list(verdicts)
        self.effects = []
        self.is_dead = False
        self.reasons = []

    def announce(self, text):
        self.effects.append(text)
        verdict = self.verdicts.pop(0) if self.verdicts else Verdict.PROCEED
        self.is_dead = verdict is not Verdict.PROCEED
        return verdict

    def give_up(self, reason, hint):
        self.reasons.append(reason)

    def refuse(self):
        return True

    def receive(self, link):
        pass

    def pause(self, link, kind):
        pass

    def wait(self, link, seconds):
        return False


@pytest.fixture(scope="module")
def running_proxy(postgresql, tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("GRAFT_SIM_POSTGRESQL", f"postgresql://graft@/postgres?host={postgresql}")
        with provide_servers(SERVICES, tmp_path_factory.mktemp("root")), Proxy(SERVICES) as proxy:
            with connect() as db:
                db.execute(SCHEMA)
            proxy.databases["DATABASE_URL"].mark()
            yield proxy


@pytest.fixture
def proxy(running_proxy):
    running_proxy.traffic.is_in_run = True
    yield running_proxy
    send_as(running_proxy, None)
    running_proxy.release(running_proxy.traffic.links)
    running_proxy.databases["DATABASE_URL"].reset()
    assert running_proxy.error is None


def connect(**options):
    return psycopg.connect(os.environ["DATABASE_URL"], **options)


def send_as(proxy, task):
    proxy.settle()
    proxy.traffic.find_sender = lambda link: task
    return task


def rows(proxy):
    return sorted(n for (n,) in proxy.databases["DATABASE_URL"].tables()["DATABASE_URL:t"].rows)


def in_transaction(db):
    with db.transaction():
        db.execute("insert into t values (%s)", [1])


def with_savepoint(db):
    with db.transaction():
        db.execute("insert into t values (1)")
        with db.transaction():
            db.execute("insert into t values (2)")
            raise psycopg.Rollback


def in_pipeline(db):
    with db.pipeline():
        db.execute("begin")
        db.execute("insert into t values (%s)", [1])
        db.execute("commit")


def by_copy(db):
    with db.cursor().copy("copy t from stdin") as copy:
        copy.write_row([1])


WRITES = {
    "simple": lambda db: db.execute("insert into t values (1)"),
    "extended": lambda db: db.execute("insert into t values (%s)", [1]),
    "prepared": lambda db: db.execute("insert into t values (%s)", [1], prepare=True),
    "function": lambda db: db.execute("select add(1)"),
    "several": lambda db: db.execute("insert into t values (0); update t set n = 1"),
    "script": lambda db: db.execute("begin; insert into t values (1) /* ; commit */; commit; select ';'"),
    "block": lambda db: db.execute("do $$ begin insert into t values (1); commit; end $$"),
    "many": lambda db: db.cursor().executemany("insert into t select %s where %s", [(1, True), (2, False)]),
    "transaction": in_transaction,
    "savepoint": with_savepoint,
    "pipeline": in_pipeline,
    "copy": by_copy,
}


@pytest.mark.parametrize("write", WRITES)
def test_a_commit_is_a_crash_point_and_the_connection_survives(proxy, write):
    with connect(autocommit=True) as db:
        for verdict in (Verdict.CRASH_BEFORE, Verdict.CRASH_AFTER):
            task = send_as(proxy, ScriptedTask(verdict))
            with pytest.raises(psycopg.errors.QueryCanceled, match="crashed"):
                WRITES[write](db)
            with pytest.raises(psycopg.errors.QueryCanceled, match="crashed"):
                db.execute("insert into t values (9)")
            proxy.release(proxy.traffic.links)
            assert task.effects == ["commits to DATABASE_URL"]
            assert rows(proxy) == ([1] if verdict is Verdict.CRASH_AFTER else [])
        task = send_as(proxy, ScriptedTask())
        db.execute("delete from t")
        WRITES[write](db)
        assert (len(task.effects), rows(proxy), db.info.transaction_status) == (2, [1], TransactionStatus.IDLE)


def test_reads_rollbacks_and_errors_are_no_effects(proxy):
    task = send_as(proxy, ScriptedTask())
    with connect(autocommit=True) as db:
        assert db.execute("select count(*) from t where n > %s", [0]).fetchall() == [(0,)]
        db.execute("update t set n = 2")
        db.execute("begin; insert into t values (1); rollback")
        db.execute("")
        for parameters in (None, []):
            with pytest.raises(psycopg.errors.DivisionByZero):
                db.execute("insert into t values (1), (1 / 0)", parameters, binary=parameters is not None)
        with pytest.raises(psycopg.errors.NoActiveSqlTransaction):
            db.execute("lock table t")
        with db.cursor().copy("copy (select generate_series(1, 50000)) to stdout") as copy:
            assert len(list(copy.rows())) == 50_000
        with pytest.raises(psycopg.errors.InvalidTextRepresentation), db.cursor().copy("copy t from stdin") as copy:
            copy.write_row(["one"])
    assert (task.effects, rows(proxy)) == ([], [])


def test_an_error_at_commit_reaches_the_client(proxy):
    send_as(proxy, ScriptedTask())
    with connect(autocommit=True) as db:
        for query, parameters in (("insert into t values (1), (1)", None), ("insert into t values (1), (%s)", [1])):
            with pytest.raises(psycopg.errors.UniqueViolation):
                db.execute(query, parameters)
        db.execute("vacuum t")
        assert (rows(proxy), db.info.transaction_status) == ([], TransactionStatus.IDLE)


def test_release_ends_the_session_state_but_not_the_clients_transaction_block(proxy):
    send_as(proxy, ScriptedTask())
    with connect() as db, connect(autocommit=True) as other:
        db.execute("create temp table staged (n int)")
        db.commit()
        db.execute("select pg_advisory_lock(7), add(1)")
        proxy.release(proxy.traffic.links)
        assert other.execute("select pg_try_advisory_lock(7)").fetchone() == (True,)
        db.execute("create temp table staged (n int); insert into t values (2)")
        assert rows(proxy) == []
    assert rows(proxy) == [2]


def test_other_databases_are_out_of_reach(proxy):
    with pytest.raises(psycopg.OperationalError, match="admits only"):
        connect(dbname="postgres")
    task = send_as(proxy, ScriptedTask())
    with connect(autocommit=True) as db, pytest.raises(psycopg.errors.InsufficientPrivilege):
        db.execute("create database other")
    assert task.reasons == ["it runs CREATE DATABASE"]


@pytest.mark.parametrize(
    "sql",
    ["select 1; alter role graft password 'x'", "create user app", "grant connect on database postgres to public"],
)
def test_the_roles_of_a_test_server_cannot_be_changed(proxy, sql):
    task = send_as(proxy, ScriptedTask())
    with connect(autocommit=True) as db:
        db.execute("grant select on t to public")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            db.execute(sql)
    assert len(task.reasons) == 1


def test_encryption_is_declined(proxy):
    with socket.create_connection(next(iter(proxy.addresses))) as client:
        client.sendall((8).to_bytes(4) + (80877103).to_bytes(4))
        assert client.recv(1) == b"N"


def test_passwords_are_checked_by_the_server(proxy, postgresql):
    rules = os.path.join(postgresql, "data", "pg_hba.conf")
    with psycopg.connect(host=postgresql, user="graft", dbname="postgres", autocommit=True) as admin:
        admin.execute("create role proxied login password 'secret'")
        with open(rules, "r+") as file:
            original = file.read()
            file.seek(0)
            file.write(f"local all proxied scram-sha-256\n{original}")
        admin.execute("select pg_reload_conf()")

        def is_refused():
            with suppress(psycopg.OperationalError), connect(user="proxied", password="wrong"):
                return False
            return True

        until_sync(is_refused)
        with connect(user="proxied", password="secret") as db:
            assert db.execute("select current_user").fetchone() == ("proxied",)
        admin.execute("drop role proxied")


def test_a_statement_can_be_cancelled(proxy):
    running = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'"
    with connect(autocommit=True) as db, connect(autocommit=True) as other, ThreadPoolExecutor(1) as pool:
        sleep = pool.submit(db.execute, "select pg_sleep(3600)")
        until_sync(lambda: other.execute(running).fetchone() == (1,))
        db.cancel_safe()
        assert "user request" in str(sleep.exception())
        assert db.execute("select 1").fetchone() == (1,)


def test_notifications_reach_an_idle_client(proxy):
    with connect(autocommit=True) as db, connect(autocommit=True) as other:
        db.execute("listen jobs")
        other.execute("notify jobs, 'ready'")
        assert [notification.payload for notification in db.notifies(stop_after=1)] == ["ready"]


def test_asyncpg_survives_crashes_in_batches_and_copies(proxy):
    asyncpg = pytest.importorskip("asyncpg")

    async def check():
        db = await asyncpg.connect(os.environ["DATABASE_URL"])
        for write in (
            lambda: db.executemany("insert into t values ($1)", [(1,), (2,)]),
            lambda: db.copy_records_to_table("t", records=[(3,)]),
        ):
            before = rows(proxy)
            send_as(proxy, ScriptedTask(Verdict.CRASH_BEFORE))
            with pytest.raises(asyncpg.QueryCanceledError):
                await write()
            proxy.release(proxy.traffic.links)
            assert rows(proxy) == before
            send_as(proxy, ScriptedTask())
            await write()
        await db.close()

    asyncio.run(check())
    assert rows(proxy) == [1, 2, 3]


@pytest.mark.parametrize(
    ("sql", "roles"),
    [
        ("/* a /* nested */ ; */ COMMIT -- ; begin", [Role.COMMIT]),
        (
            r"select E'\'; commit', 'it''s;', $a$ $$; end $a$ as \"x;\"; end;".replace(r"\"", '"'),
            [Role.DATA, Role.COMMIT],
        ),
        (
            "create function f() returns int begin atomic select case when true then 1 end; end; abort",
            [Role.DATA, Role.ROLLBACK],
        ),
        ("rollback work to savepoint a; release a", [Role.ROLLBACK_TO, Role.SESSION]),
        ("create index concurrently on t (n)", [Role.SELF_COMMITTING]),
        (";", [Role.SESSION]),
    ],
)
def test_statements_are_split_outside_quotes_comments_and_function_bodies(sql, roles):
    assert [statement.role for statement in split_statements(sql.encode())] == roles
