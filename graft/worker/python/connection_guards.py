"""Guards for the connections that an async flow's function could use without an audit event.

Sending on an open socket raises none, and nor does a driver that is written in C. Like the other guards (see
`graft.async_flows.guards`), these affect only the thread of a flow's function. Older histories only get a warning,
because their functions may have made these calls, and must make them again to replay.

SQLite is a file, so it may be read like one. Only writing is refused, since each replay would repeat it.
"""

from __future__ import annotations

import functools
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qs, urlsplit

from graft.async_flows.guards import USE_NETWORK, call_when_lifted, guards_connections, report_connection_use
from graft.worker.python.import_hooks import when_imported


@functools.cache
def guard_connections() -> None:
    """Install the guards, for the life of this process."""
    for name in ("send", "sendall", "sendmsg"):
        _guard_sending(socket.socket, name)
    when_imported("ssl", _patch_ssl)
    when_imported("psycopg", _patch_psycopg)
    when_imported("psycopg2", _patch_psycopg2)
    when_imported("sqlite3", _patch_sqlite)


def _guard_sending(cls: type[socket.socket], name: str) -> None:
    original = getattr(cls, name)

    @functools.wraps(original)
    def send(sock: socket.socket, /, *args: Any, **kwargs: Any) -> Any:
        if guards_connections() and _is_connection(sock):
            report_connection_use(USE_NETWORK)
        return original(sock, *args, **kwargs)

    setattr(cls, name, send)


def _is_connection(sock: socket.socket) -> bool:
    """Return whether a socket is a stream to a server. A pair, with which event loops are woken, has no address."""
    with suppress(OSError):
        return sock.type == socket.SOCK_STREAM and bool(sock.getpeername())
    return False


def _patch_ssl(module: Any) -> None:
    for name in ("send", "write"):
        _guard_sending(module.SSLSocket, name)


def _refusing(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        if guards_connections():
            report_connection_use(USE_NETWORK)
        return function(*args, **kwargs)

    return call


def _patch_psycopg(module: Any) -> None:
    """Guard new connections, and `wait`, through which an open one exchanges all of its messages."""
    module.Connection.connect = classmethod(_refusing(module.Connection.connect.__func__))
    module.connect = module.Connection.connect
    for cls in (module.Connection, module.AsyncConnection):
        cls.wait = _refusing(cls.wait)


def _patch_psycopg2(module: Any) -> None:
    module._connect = _refusing(module._connect)


def _patch_sqlite(module: Any) -> None:
    """Give an authorizer to each connection that a flow's function opens to a file."""
    original = module.connect
    updates = (module.SQLITE_INSERT, module.SQLITE_UPDATE, module.SQLITE_DELETE)

    def authorize(action: int, table: str | None, _column: object, schema: str | None, _trigger: object) -> int:
        # Statements that change nothing, such as CREATE TABLE IF NOT EXISTS, also report a change of the schema.
        if action in updates and schema == "main" and table != "sqlite_master" and guards_connections():
            report_connection_use("modify a database")  # SQLite takes an exception for a denial
        return int(module.SQLITE_OK)

    def remove_authorizer(connection: Any) -> None:
        with suppress(module.Error):  # it is closed
            connection.set_authorizer(None)

    @functools.wraps(original)
    def connect(database: Any, *args: Any, **kwargs: Any) -> Any:
        connection = original(database, *args, **kwargs)
        if guards_connections() and isinstance(connection, module.Connection) and _is_file(os.fsdecode(database)):
            connection.set_authorizer(authorize)
            is_single_threaded = args[3] if len(args) > 3 else kwargs.get("check_same_thread", True)
            if not is_single_threaded:
                # A callback needs the GIL while SQLite holds the connection's lock, so steps could deadlock on it.
                call_when_lifted(functools.partial(remove_authorizer, connection))
        return connection

    connect.__module__ = "sqlite3"  # where `pickle` finds it
    module.connect = module.dbapi2.connect = connect


def _is_file(database: str) -> bool:
    if database.startswith("file:"):
        uri = urlsplit(database)
        return _is_file(uri.path) and parse_qs(uri.query).get("mode") != ["memory"]
    return database not in ("", ":memory:")
