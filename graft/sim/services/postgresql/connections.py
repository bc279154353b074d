"""Graft's own connections to the PostgreSQL server of a simulation."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final

import msgspec

from graft.errors import UsageError
from graft.sim.services.state import Address

if TYPE_CHECKING:
    from psycopg import Connection

CONNECT_SECONDS: Final = 30


class Server(msgspec.Struct, frozen=True):
    """A running server, and the role that a simulation uses there.

    Attributes:
        host: An IP address, or the directory of a Unix socket.
        database: An existing database, to connect to while creating others. It is never changed.
        owner: The name of the simulation. It is the `application_name` of Graft's connections, and the prefix of the
            names of its databases.
        is_private: Whether the server itself is discarded with the simulation.
        lender: The name of the sweep of a whole app that has provided the server, if any.
    """

    host: str
    port: int
    user: str
    password: str
    database: str
    owner: str
    is_private: bool = False
    lender: str = ""

    def __repr__(self) -> str:
        return f"<PostgreSQL at {self.address}>"  # without the password

    @property
    def template_owner(self) -> str:
        """The prefix of the names of the databases that processes copy, which must outlast them all."""
        return self.lender or self.owner

    @property
    def address(self) -> Address:
        return f"{self.host}/.s.PGSQL.{self.port}" if self.host.startswith("/") else (self.host, self.port)

    def connect(self, database: str) -> Connection[Any]:
        """Open a connection in autocommit mode. Like those of the proxy, it is not encrypted."""
        connection: Connection[Any] = import_psycopg().connect(
            host=self.host,
            port=self.port,
            user=self.user,
            password=self.password,
            dbname=database,
            application_name=self.owner,
            sslmode="disable",
            gssencmode="disable",
            client_encoding="UTF8",
            connect_timeout=CONNECT_SECONDS,
            options="-c statement_timeout=0",
            autocommit=True,
            prepare_threshold=None,
        )
        if connection.info.server_version >= 14_00_00:
            connection.execute("set idle_session_timeout = 0")
        return connection


def import_psycopg() -> ModuleType:
    """Return the driver. Raises `UsageError` if it is not installed."""
    try:
        import psycopg
    except ImportError:
        message = "simulating with PostgreSQL needs psycopg 3, whichever driver your tasks use"
        raise UsageError(message, hint="pip install 'graft-flow[postgresql]'") from None
    return psycopg


@contextmanager
def explained(action: str, hint: str | None = None) -> Iterator[None]:
    """Turn an error of the driver into a `UsageError` that names the failed action."""
    psycopg = import_psycopg()
    try:
        yield
    except psycopg.Error as error:
        reason = error.diag.message_primary or str(error).partition("\n")[0]
        raise UsageError(f"cannot {action}: {reason}", hint=hint) from None


def quote(identifier: str) -> str:
    return '"{}"'.format(identifier.replace('"', '""'))
