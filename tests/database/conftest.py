"""A bank with two accounts, in real SQLite and PostgreSQL databases."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from itertools import count
from pathlib import Path

import psycopg
import pytest

from tests.database.banks import Bank
from tests.support.programs import find_program
from tests.support.waiting import until_sync

SCHEMAS = count()
DRIVERS = [
    "sqlite3",
    "sqlalchemy-sqlite",
    *(pytest.param(driver, marks=pytest.mark.slow) for driver in ("psycopg", "sqlalchemy-postgresql")),
    *(
        pytest.param(driver, marks=pytest.mark.release)
        for driver in ("core-sqlite", "core-postgresql", "django-sqlite", "django-postgresql", "sqlalchemy-pg8000")
    ),
]
OPTIONAL = ("pg8000",)  # libraries that the `test` extra does not include


@pytest.fixture(scope="session")
def postgresql():
    """Start a server that listens only on a socket in a private directory, and yield that directory."""
    programs = Path(find_program("postgres", "postgresql")).resolve().parent
    with tempfile.TemporaryDirectory(prefix="graft-pg-") as directory:
        options = {"cwd": directory}
        if os.getuid() == 0:  # PostgreSQL refuses to run as root
            nobody = pwd.getpwnam("nobody")
            shutil.chown(directory, nobody.pw_uid, nobody.pw_gid)
            options |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            if not all(parent.stat().st_mode & 0o001 for parent in programs.parents):  # such as below /root
                programs = shutil.copytree(programs.parent, Path(directory, "programs"), symlinks=True) / "bin"
        initdb = [programs / "initdb", "-A", "trust", "-U", "graft", "-E", "UTF8", "--no-locale", "--no-sync", "data"]
        subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **options)
        log = Path(directory, "log")
        command = [programs / "postgres", "-D", "data", "-h", "", "-k", directory, "-p", "5432", "-F"]
        with log.open("w") as output, subprocess.Popen(command, stderr=output, **options) as server:
            try:
                until_sync(lambda: "ready to accept connections" in log.read_text() or server.poll() is not None)
                assert server.poll() is None, log.read_text()
                yield directory
            finally:
                server.send_signal(signal.SIGINT)


@pytest.fixture(params=DRIVERS)
def bank(request, tmp_path):
    for library in OPTIONAL:
        if library in request.param:
            pytest.importorskip(library)
    address = str(tmp_path / "bank.db")
    if "sqlite" not in request.param:
        schema, directory = f"bank{next(SCHEMAS)}", request.getfixturevalue("postgresql")
        address = f"host={directory} port=5432 user=graft dbname=postgres options=-csearch_path={schema}"
        with psycopg.connect(address) as connection:
            connection.execute(f"CREATE SCHEMA {schema}")
    bank = Bank(request.param, address)
    bank.query("CREATE TABLE accounts (name TEXT PRIMARY KEY, cents INTEGER CHECK (cents >= 0))")
    bank.query("INSERT INTO accounts VALUES ('alice', 100), ('bob', 0)")
    return bank
