"""Connections to a test database through each supported library. Real runs import a copy of this module."""

import sqlite3
import threading
from contextlib import asynccontextmanager, closing, contextmanager
from typing import NamedTuple

_django_lock = threading.Lock()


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
        creator = self.connect_directly
        if "pg8000" in self.driver:
            url = "postgresql+pg8000://"
            creator = self._connect_pg8000
        return sqlalchemy.create_engine(url, creator=creator, **{"poolclass": sqlalchemy.NullPool, **options})

    def _settings(self):
        return dict(field.split("=", 1) for field in self.address.split())

    def _connect_pg8000(self):
        import pg8000

        fields = self._settings()
        socket = f"{fields['host']}/.s.PGSQL.{fields['port']}"
        startup = {"options": fields["options"]}
        return pg8000.connect(fields["user"], database=fields["dbname"], unix_sock=socket, startup_params=startup)

    @contextmanager
    def _connect_django(self):
        import django
        from django.conf import settings
        from django.db import connections
        from django.utils.connection import ConnectionProxy

        with _django_lock:
            if not settings.configured:
                settings.configure(LOGGING_CONFIG=None, TIME_ZONE=None, USE_TZ=False)
                django.setup()
        if self.is_sqlite:
            database = {"ENGINE": "django.db.backends.sqlite3", "NAME": self.address, "OPTIONS": {"timeout": 600}}
        else:
            database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "OPTIONS": self._settings()}
        connections.settings[self.address] = connections.configure_settings({"default": database})["default"]
        try:
            yield ConnectionProxy(connections, self.address)  # like `django.db.connection`
        finally:
            connections[self.address].close()

    @contextmanager
    def connect(self, isolation=None):
        if self.driver.startswith("django"):
            with self._connect_django() as connection:
                yield connection
            return
        if self.driver.startswith("core"):
            with self.engine(isolation_level=isolation).connect() as connection:
                yield connection
            return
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

        if self.driver.startswith("core"):
            manager = create_async_engine("postgresql+psycopg://", async_creator=connect, poolclass=NullPool).connect()
        elif not self.is_session:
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
    if any(cls.__module__.startswith("sqlalchemy") for cls in type(connection).__mro__):
        from sqlalchemy import text

        statement = text(statement)
    if type(connection).__module__.startswith("django"):
        cursor = connection.cursor()
        cursor.execute(statement)
        return cursor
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
