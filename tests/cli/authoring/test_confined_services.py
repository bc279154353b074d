"""A confined simulation reaches the PostgreSQL server that it declares, and no other, on each version of Landlock."""

import os
import select
import socket
from pathlib import Path

import pytest

from tests.support.kernels import each_abi, open_machine
from tests.support.postgresql import postgresql  # noqa: F401 - a fixture
from tests.support.programs import find_program

psycopg = pytest.importorskip("psycopg")
pytestmark = pytest.mark.slow

FLOW = """\
import contextlib, os, psycopg
from graft import flow, task

def create_schema():
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("create table if not exists bonuses (cents int)")

def insert(variable):
    with psycopg.connect(os.environ[variable]) as db:
        db.execute("insert into bonuses values (100)")

@task
def pay() -> None:
    for variable in ("BY_SOCKET", "BY_TCP"):
        with contextlib.suppress(psycopg.OperationalError):
            insert(variable)
    insert("DATABASE_URL")

@flow(sim={"services": {"DATABASE_URL": "postgresql"}, "setup": "bonus:create_schema"})
def main():
    pay()
"""


@each_abi
def test_an_unsafe_retry_is_found_while_an_undeclared_server_stays_unreachable(abi, postgresql):  # noqa: F811
    url = f"host={postgresql} user=graft dbname=postgres"
    programs = Path(find_program("postgres", "postgresql")).resolve().parent
    with (
        open_machine(abi) as machine,
        socket.create_server(("127.0.0.1", 0)) as listener,
        psycopg.connect(url, autocommit=True) as undeclared,
    ):
        port = listener.getsockname()[1]
        undeclared.execute("create table if not exists bonuses (cents int)")
        (machine.home / "bonus.py").write_text(FLOW)
        variables = {
            "DATABASE_URL": url,
            "BY_SOCKET": url,
            "BY_TCP": f"host=127.0.0.1 port={port}",
            "PATH": os.pathsep.join([str(programs), os.environ["PATH"]]),
        }
        code, output, errors = machine.graft("sim", "bonus.py", "--real", "--seeds", "4", env=variables)
        assert undeclared.execute("select count(*) from bonuses").fetchone() == (0,)
        undeclared.execute("drop table bonuses")
        assert not select.select([listener], [], [], 0)[0]
        assert not os.listdir(machine.temporary)
    assert code == 1, output + errors
    assert "`pay` is not safe to retry: the run left 2 rows instead of 1 in DATABASE_URL:bonuses" in output
    assert f"the sandbox blocked a connection to {postgresql}/.s.PGSQL.5432, 127.0.0.1:{port}" in output
