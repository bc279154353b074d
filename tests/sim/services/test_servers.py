"""The servers and databases of a simulation end with it, and those of others are left alone."""

import os
import subprocess
import sys
import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

import psutil
import psycopg
import pytest

from graft.errors import UsageError
from graft.sim.services.postgresql import server as postgresql_server
from graft.sim.services.servers import open_database, provide_servers
from tests.support.waiting import until_sync

SERVICES = (("DB", "postgresql"),)
ROOT = Path(tempfile.gettempdir(), "root")
PASSWORD = "s3cret/@"
SIMULATION = f"""
import sys
from graft.sim.services.servers import open_database, provide_servers

with provide_servers({SERVICES}, {str(ROOT)!r}):
    database = open_database("DB", "postgresql")
    print(database.name, database.upstream, flush=True)
    sys.stdin.read()
"""


@contextmanager
def simulation():
    """Run another process that has a database, and yield it with the database's name and address."""
    command = [sys.executable, "-c", SIMULATION]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield process, *process.stdout.readline().split()


@pytest.fixture(scope="module")
def admin(postgresql):
    """Give the server two roles that need a password, of which `ci` may create databases."""
    rules = Path(postgresql, "data", "pg_hba.conf")
    original = rules.read_text()
    rules.write_text(f"local all ci,guest scram-sha-256\n{original}")
    with psycopg.connect(host=postgresql, user="graft", dbname="postgres", autocommit=True) as connection:
        connection.execute(f"create user ci createdb password '{PASSWORD}'; create user guest password '{PASSWORD}'")
        connection.execute("select pg_reload_conf()")
        until_sync(lambda: is_refused(postgresql, "ci"))
        yield connection
        connection.execute("drop user ci, guest")
    rules.write_text(original)


def is_refused(directory, user):
    try:
        psycopg.connect(host=directory, user=user, dbname="postgres").close()
    except psycopg.OperationalError:
        return True
    return False


@pytest.mark.slow
def test_a_private_server_ends_with_a_killed_process(server_programs):
    with simulation() as (process, _, socket):
        descendants = psutil.Process(process.pid).children(recursive=True)
        assert "postgres" in {descendant.name() for descendant in descendants}
        assert Path(socket).is_socket()
        process.kill()
    until_sync(lambda: not Path(socket).parent.exists())
    assert not [entry for entry in descendants if entry.is_running() and entry.name() == "postgres"]


@pytest.mark.slow
def test_only_the_databases_of_ended_simulations_are_dropped(postgresql, admin, monkeypatch):
    def databases():
        return {name for (name,) in admin.execute("select datname from pg_database where datdba = 'ci'::regrole")}

    monkeypatch.setenv("GRAFT_SIM_POSTGRESQL", f"postgresql://ci:s3cret%2F%40@/postgres?host={postgresql}")
    monkeypatch.setenv("DB", "postgresql://production")
    admin.execute("create database graft_sim_mine owner ci")
    with simulation() as (process, other, _):
        with provide_servers(SERVICES, ROOT), closing(open_database("DB", "postgresql")) as database:
            assert "DB" not in os.environ
            assert databases() == {"graft_sim_mine", other, database.name}
            with psycopg.connect(database.url("localhost", 5432), host=postgresql, autocommit=True) as client:
                client.execute("create table t (id serial); insert into t default values")
                database.mark()
                client.execute("create extension citext; create table u (a citext); create temp table v (a text)")
                database.reset()
            assert {name: table.rows for name, table in database.tables().items()} == {"DB:t": [[1]]}
        assert databases() == {"graft_sim_mine", other}
        process.kill()
    until_sync(lambda: not admin.execute("select from pg_stat_activity where usename = 'ci'").rowcount)
    with provide_servers(SERVICES, ROOT):
        assert databases() == {"graft_sim_mine"}
    assert os.environ["DB"] == "postgresql://production"
    admin.execute("drop database graft_sim_mine")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("postgresql://guest:s3cret%2F%40@/postgres?host={}", "the role guest .* may not create databases"),
        ("postgresql://ci:s3cret@/postgres?host={}", "password authentication failed"),
        ("postgresql://ci:s3cret@/postgres?host={}/missing", "cannot connect to the server in GRAFT_SIM_POSTGRESQL"),
        ("postgresql://ci:s3cret@/postgres?host={}&sslmode=require", "requires TLS"),
        ("postgresql://ci:s3cret%zz@/postgres?host={}", "is malformed"),
        ("postgresql://ci:x@s3cret@/postgres?host={}", "is malformed"),
        ("postgresql://ci:s3cret/x@/postgres?host={}", "is malformed"),
        ("s3cret", "is malformed"),
    ],
)
def test_an_unusable_test_server_is_refused_without_showing_the_password(postgresql, admin, monkeypatch, url, problem):
    monkeypatch.setenv("GRAFT_SIM_POSTGRESQL", url.format(postgresql))
    with pytest.raises(UsageError, match=problem) as raised, provide_servers(SERVICES, ROOT):
        pass
    assert "s3cret" not in f"{raised.value.message} {raised.value.hint}"


@pytest.fixture
def prefix(monkeypatch):
    """Yield the only directory in which programs are looked for. Unlike `tmp_path`, every user can read it."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        os.chmod(directory, 0o755)
        monkeypatch.setenv("PATH", f"{directory}/bin")
        monkeypatch.delenv("GRAFT_SIM_POSTGRESQL", raising=False)
        monkeypatch.setattr(postgresql_server, "DEBIAN_VERSIONS", Path(directory))
        yield Path(directory)


def install(directory, script=""):
    directory.mkdir(parents=True)
    for program in ("initdb", "postgres"):
        (directory / program).write_text(f"#!/bin/sh\n{script}\n")
        (directory / program).chmod(0o755)
    return directory


def test_the_programs_are_found_on_the_path_or_in_the_newest_debian_package(prefix):
    with pytest.raises(UsageError, match="`initdb` and `postgres` were not found") as raised:
        postgresql_server.find_programs()
    assert "apt install postgresql" in raised.value.hint
    install(prefix / "9/bin")
    assert install(prefix / "15/bin") == postgresql_server.find_programs()
    assert install(prefix / "bin") == postgresql_server.find_programs()


def test_root_passes_over_programs_that_only_it_can_read(prefix, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    install(prefix / "bin").chmod(0o700)
    with pytest.raises(UsageError, match=f"other users cannot read {prefix}/bin"):
        postgresql_server.find_programs()
    assert install(prefix / "15/bin") == postgresql_server.find_programs()


def test_a_server_that_does_not_start_is_reported_with_its_output(prefix):
    install(prefix / "bin", "echo out of shared memory >&2; exit 1")
    with pytest.raises(UsageError, match="PostgreSQL server did not start") as raised, provide_servers(SERVICES, ROOT):
        pass
    assert raised.value.hint == "out of shared memory"


def test_a_missing_driver_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "psycopg", None)
    with pytest.raises(UsageError, match="needs psycopg") as raised, provide_servers(SERVICES, ROOT):
        pass
    assert "graft-flow[postgresql]" in raised.value.hint
