"""Connections to a test database through each supported library. Real runs import a copy of this module."""

import sqlite3
from contextlib import asynccontextmanager, closing, contextmanager
from typing import NamedTuple


class Bank(NamedTuple):
    driver: str
    address: str

    @property
    def is_sqlite(self):
        return "sqlite" in self.driver

    @property
    def is_session(self):
        return self.driver.startswith("sqlalchemy")

    def connect_directly(self, **options):
        if self.is_sqlite:
            return sqlite3.connect(self.address, timeout=600, **options)
        import psycopg

        return psycopg.connect(self.address, **options)

    def engine(self, **options):
        import sqlalchemy

        url = "sqlite://" if self.is_sqlite else "postgresql+psycopg://"
        return sqlalchemy.create_engine(url, creator=self.connect_directly, poolclass=sqlalchemy.NullPool, **options)

    @contextmanager
    def connect(self, isolation=None):
        if self.is_session:
            from sqlalchemy.orm import Session

            with Session(self.engine(isolation_level=isolation)) as session:
                yield session
            return
        with closing(self.connect_directly()) as connection:
            if isolation == "AUTOCOMMIT":
                setattr(connection, *(("isolation_level", None) if self.is_sqlite else ("autocommit", True)))
            elif isolation:
                import psycopg

                connection.isolation_level = psycopg.IsolationLevel[isolation.replace(" ", "_")]
            yield connection

    @asynccontextmanager
    async def aconnect(self):
        import psycopg
        from sqlalchemy import NullPool
        from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

        def connect():
            return psycopg.AsyncConnection.connect(self.address)

        if not self.is_session:
            manager = await connect()
        elif self.is_sqlite:
            manager = AsyncSession(create_async_engine(f"sqlite+aiosqlite:///{self.address}", poolclass=NullPool))
        else:
            manager = AsyncSession(
                create_async_engine("postgresql+psycopg://", async_creator=connect, poolclass=NullPool)
            )
        async with manager as connection:
            yield connection

    def query(self, statement):
        """Execute and commit a statement on a new connection, and return its rows."""
        with closing(self.connect_directly()) as connection, connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def balances(self):
        return [cents for (cents,) in self.query("SELECT cents FROM accounts ORDER BY name")]


def execute(connection, statement):
    if type(connection).__module__.startswith("sqlalchemy"):
        from sqlalchemy import text

        statement = text(statement)
    return connection.execute(statement)


def move(connection, cents):
    """Move money from Alice to Bob, and return Bob's balance."""
    execute(connection, f"UPDATE accounts SET cents = cents - ({cents}) WHERE name = 'alice'")
    execute(connection, f"UPDATE accounts SET cents = cents + ({cents}) WHERE name = 'bob'")
    return execute(connection, "SELECT cents FROM accounts WHERE name = 'bob'").fetchone()[0]


async def amove(connection, cents):
    await execute(connection, f"UPDATE accounts SET cents = cents - ({cents}) WHERE name = 'alice'")
    await execute(connection, f"UPDATE accounts SET cents = cents + ({cents}) WHERE name = 'bob'")
    return cents
