"""The processes of a sweep share one run of `[sim] migrate`, whose rows are new by the simulated clock."""

import json

import pytest

from tests.support.matrices import release_except
from tests.support.programs import server_programs  # noqa: F401
from tests.support.terminals import graft_process

pytestmark = pytest.mark.slow

HEADER = """
import os, sqlite3, sys, time
from contextlib import closing, contextmanager
from datetime import datetime
import graft

app = graft.App("site")
stderr = os.dup(2)  # The simulator discards what `migrate` prints.

def announce():
    os.write(stderr, b"migrating\\n")
"""
SQLITE = """
def execute(sql):
    with closing(sqlite3.connect("site.db")) as db, db:
        return db.execute(sql).fetchall()
"""
PSYCOPG = """
import psycopg

def execute(sql):
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        cursor = db.execute(sql)
        return cursor.description and cursor.fetchall()
"""
POOLED = """
import sqlalchemy

engine = sqlalchemy.create_engine(os.environ["DATABASE_URL"].replace(":", "+psycopg:", 1))

def execute(sql):
    with engine.begin() as db:
        result = db.exec_driver_sql(sql)
        return result.returns_rows and result.all()
"""
ALWAYS_CONNECTED = """
import psycopg

db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)

def execute(sql):
    cursor = db.execute(sql)
    return cursor.description and cursor.fetchall()
"""
MIGRATE = """
def migrate():
    announce()
    execute("create table shelves (name text primary key)")
    execute("insert into shelves values ('shared')")
"""
TASK = """
@app.task
def shelve{0}():
    execute("insert into shelves values ('own{0}') on conflict do nothing")
    assert sorted(name for (name,) in execute("select name from shelves")) == ["own{0}", "shared"]
"""
POSTGRESQL = 'services.DATABASE_URL = "postgresql"\n'
DATABASES = {"sqlite": (SQLITE, ""), "postgresql": (PSYCOPG, POSTGRESQL), "sqlalchemy": (POOLED, POSTGRESQL)}


def tasks(count):
    return "".join(map(TASK.format, range(count)))


@pytest.fixture
def sweep(tmp_path, server_programs):  # noqa: F811
    """Provide a function that sweeps an app, all of whose tasks must pass, and returns the standard error."""

    def run(source, settings="", *options, target="jobs:app"):
        (tmp_path / "jobs.py").write_text(HEADER + source)
        (tmp_path / "pyproject.toml").write_text(f'[tool.graft.sim]\nmigrate = "jobs:migrate"\n{settings}')
        code, out, err = graft_process("sim", target, "--real", "--seeds=1", "--json", *options, cwd=tmp_path)
        assert code == 0, out + err
        statuses = json.loads(out.splitlines()[-1]).get("flows", {})
        assert set(statuses.values()) <= {"passed"}
        assert not (tmp_path / "site.db").exists()
        return err

    return run


@pytest.mark.parametrize("database", release_except(DATABASES, in_ci=(0, 1)))
@pytest.mark.release
def test_the_tasks_of_an_app_share_one_migration_but_not_their_rows(sweep, database):
    access, settings = DATABASES[database]
    assert sweep(access + MIGRATE + tasks(2), settings).count("migrating") == 1


@pytest.mark.release
def test_the_jobs_of_one_task_share_one_migration(sweep):
    err = sweep(PSYCOPG + MIGRATE + tasks(1), POSTGRESQL, "--jobs=2", target="jobs:app.shelve0")
    assert err.count("migrating") == 1


@pytest.mark.release
@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
def test_an_app_with_twenty_tasks_migrates_once(sweep, database):
    access, settings = DATABASES[database]
    assert sweep(access + MIGRATE + tasks(20), settings, "--jobs=2").count("migrating") == 1


ASYNC_POOL = """
from sqlalchemy.ext.asyncio import create_async_engine

engine = create_async_engine(os.environ["DATABASE_URL"].replace(":", "+asyncpg:", 1))

async def migrate():
    announce()
    async with engine.begin() as db:
        await db.exec_driver_sql("create table shelves (name text)")

@app.task
async def count():
    async with engine.begin() as db:
        await db.exec_driver_sql("select * from shelves")
"""
REDIS = """
import redis

client = redis.from_url(os.environ["REDIS_URL"])

def migrate():
    announce()
    client.set("shelf", "shared")

@app.task
def read():
    assert client.get("shelf") == b"shared"
"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("source", "settings"), [(ASYNC_POOL, POSTGRESQL), (REDIS, 'services.REDIS_URL = "redis"')], ids=["async", "redis"]
)
def test_other_clients_share_a_migration(sweep, source, settings):
    assert sweep(source, settings, "--jobs=2").count("migrating") == 1


REMEMBERS = """
ids = {}

def migrate():
    announce()
    ids["shelf"] = 1

@app.task
def first():
    assert ids == {"shelf": 1}

@app.task
def second():
    assert ids == {"shelf": 1}
"""
REMEMBERS_IN_NAMESPACE = (
    REMEMBERS.replace("ids = {}", "import types\nids = types.SimpleNamespace()")
    .replace('ids["shelf"]', "ids.shelf")
    .replace("ids ==", "vars(ids) ==")
)
ALTERS_DATABASE = """
def migrate(create=migrate):
    create()
    execute("do $$ begin execute 'alter database ' || current_database() || ' set work_mem = 999'; end $$")
"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("source", "settings", "reason"),
    [
        pytest.param(REMEMBERS, "", "changes the variable `ids`", id="variable"),
        pytest.param(REMEMBERS_IN_NAMESPACE, "", "changes the variable `ids`", id="namespace"),
        pytest.param(
            ALWAYS_CONNECTED + MIGRATE + tasks(2),
            POSTGRESQL,
            "a connection to DATABASE_URL is still open",
            id="connection",
            marks=pytest.mark.release,
        ),
        pytest.param(
            PSYCOPG + MIGRATE + ALTERS_DATABASE + tasks(2),
            POSTGRESQL,
            "has settings or privileges",
            id="settings",
            marks=pytest.mark.release,
        ),
    ],
)
def test_a_migration_that_cannot_be_copied_is_repeated_with_one_note(sweep, source, settings, reason):
    err = sweep(source, settings)
    assert (err.count("migrating"), err.count(reason)) == (2, 1), err


@pytest.mark.release
def test_the_jobs_repeat_a_migration_that_cannot_be_copied(sweep):
    assert sweep(REMEMBERS, "", "--jobs=2", target="jobs:app.first").count("migrating") > 1


ADAPTS = """
from decimal import Decimal

def migrate():
    announce()
    sqlite3.register_adapter(Decimal, str)

def select():
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("select ?", (Decimal(1),))

@app.task
def first():
    select()

@app.task
def second():
    select()
"""
ADAPTS_FOR_LIFESPAN = """
@contextmanager
def lifespan():
    select()
    yield
"""


@pytest.mark.release
@pytest.mark.parametrize("settings", release_except(["", 'lifespan = "jobs:lifespan"'], in_ci=(0,)))
def test_a_task_that_fails_with_a_copy_gets_its_own_migration(sweep, settings):
    err = sweep(ADAPTS + ADAPTS_FOR_LIFESPAN, settings)
    assert (err.count("migrating"), err.count("`second` runs `migrate` again")) == (2, 1), err
    assert "error:" not in err


@pytest.mark.release
@pytest.mark.parametrize("settings", release_except(["", 'lifespan = "jobs:lifespan"'], in_ci=(0,)))
def test_jobs_that_fail_with_a_copy_get_their_own_migrations(sweep, settings):
    err = sweep(ADAPTS + ADAPTS_FOR_LIFESPAN, settings, "--jobs=2", target="jobs:app.first")
    assert err.count("migrating") > 1
    assert "Traceback" not in err


EXTRA = """
import jobs

jobs.execute("create table extra (id int)")

def set_up():
    jobs.execute("select * from extra")
"""


@pytest.mark.release
@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
def test_a_copy_does_not_replace_what_the_imports_of_one_task_have_written(sweep, tmp_path, database):
    access, settings = DATABASES[database]
    (tmp_path / "extra.py").write_text(EXTRA)
    err = sweep(access + MIGRATE + tasks(3), settings + 'flows.shelve1.setup = "extra:set_up"')
    assert err.count("migrating") == 2


ROLES = """
def migrate(create=migrate):
    create()
    execute("create role migrated")

@contextmanager
def lifespan():
    execute("create role started; set role migrated")
    yield
"""


@pytest.mark.release
def test_only_the_roles_of_the_migration_outlast_the_sweep_of_a_task(sweep):
    sweep(PSYCOPG + MIGRATE + ROLES + tasks(2), POSTGRESQL + 'lifespan = "jobs:lifespan"')


BROKEN_SIMULATOR = """
from graft.sim.services.postgresql import schema

def fail(connection):
    raise TypeError("planted")

schema._dump_data = fail
"""


@pytest.mark.release
def test_an_internal_error_is_shown_and_not_blamed_on_params(tmp_path, server_programs):  # noqa: F811
    (tmp_path / "jobs.py").write_text(HEADER + PSYCOPG + MIGRATE + tasks(1) + BROKEN_SIMULATOR)
    (tmp_path / "pyproject.toml").write_text(f'[tool.graft.sim]\nmigrate = "jobs:migrate"\n{POSTGRESQL}')
    code, out, err = graft_process("sim", "jobs:app", "--real", "--seeds=1", cwd=tmp_path)
    assert code == 1
    assert "internal error in Graft: TypeError in fail" in out
    assert "params" not in out + err


AGES = """
from time import time as imported_time

def stamp():
    for seconds in (time.time(), imported_time(), datetime.now().timestamp()):
        execute(f"insert into stamps values ({seconds})")

async def migrate():
    execute("create table stamps (created real)")
    stamp()

@contextmanager
def lifespan():
    stamp()
    yield

@app.task
def check_ages():
    ages = [time.time() - created for (created,) in execute("select created from stamps")]
    assert len(ages) == 9 and all(0 <= age < 3600 for age in ages), ages
    assert datetime.now().strftime("%Y-%m") == "2027-01"
"""


@pytest.mark.release
def test_the_rows_of_the_start_up_code_are_new_by_the_simulated_clock(sweep):
    settings = 'lifespan = "jobs:lifespan"\nsetup = "jobs:stamp"'
    sweep(SQLITE + AGES, settings, target="jobs:app.check_ages")


SQL_CLOCK = """
def migrate():
    execute(f"create table offers as select {time.time()} as created")

@app.task
def check_offer():
    [(age,)] = execute("select strftime('%s', 'now') - created from offers")
    assert -1 < age < 3600
"""


@pytest.mark.release
def test_start_up_code_can_keep_the_real_clock_of_the_database(sweep, monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_START_UP_CLOCK", "real")
    sweep(SQLITE + SQL_CLOCK, target="jobs:app.check_offer")


def test_a_failure_after_start_up_code_has_read_the_virtual_clock_names_the_setting(sweep):
    with pytest.raises(AssertionError, match=r"`jobs:migrate` has read .* GRAFT_SIM_START_UP_CLOCK=real"):
        sweep(SQLITE + SQL_CLOCK.replace("-1 < age < 3600", "False"), target="jobs:app.check_offer")
