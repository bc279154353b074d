"""A bank with two accounts, in real SQLite and PostgreSQL databases."""

from itertools import count

import psycopg
import pytest

from tests.database.banks import Bank
from tests.support.postgresql import postgresql  # noqa: F401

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
