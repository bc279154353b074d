"""Guards for the connections that an async flow's function could use without an audit event.

Sending on an open socket raises none, and nor does a driver that is written in C. Like the other guards (see
`graft.async_flows.guards`), these affect only the thread of a flow's function. Older histories only get a warning,
because their functions may have made these calls, and must make them again to replay.

SQLite is a file, so it may be read like one. Only writing is refused, since each replay would repeat it. A worker
guards the connections that the function opens, and a rehearsal also those that were open already.
"""

from __future__ import annotations

import functools
import gc
import os
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final
from urllib.parse import parse_qs, urlsplit

from graft.async_flows.guards import (
    USE_NETWORK,
    call_when_lifted,
    current_rehearsal,
    guards_connections,
    prevent_effect,
    report_connection_use,
)
from graft.worker.python.import_hooks import when_imported

_MODIFY_DATABASE: Final = "modify a database"


@functools.cache
def guard_connections() -> None:
    """Install all guards, for the life of this process."""
    guard_sends()
    when_imported("sqlite3", _patch_sqlite)


@functools.cache
def guard_sends() -> None:
    """Install the guards for connections to servers, for the life of this process."""
    for name in ("send", "sendall", "sendmsg", "sendfile"):
        _guard_sending(socket.socket, name)
    when_imported("ssl", _patch_ssl)
    when_imported("psycopg", _patch_psycopg)
    when_imported("psycopg2", _patch_psycopg2)


def _guard_sending(cls: type[socket.socket], name: str) -> None:
    original = getattr(cls, name)

    @functools.wraps(original)
    def send(sock: socket.socket, /, *args: Any, **kwargs: Any) -> Any:
        if guards_connections() and _is_connection(sock):
            report_connection_use(USE_NETWORK, is_send=sock.family in (socket.AF_INET, socket.AF_INET6))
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
            report_connection_use(USE_NETWORK, is_send=True)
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

    @functools.wraps(original)
    def connect(database: Any, *args: Any, **kwargs: Any) -> Any:
        connection = original(database, *args, **kwargs)
        if guards_connections() and isinstance(connection, module.Connection) and _is_file(os.fsdecode(database)):
            connection.set_authorizer(_Authorizer(module, os.fsdecode(database), is_own=True))
            is_single_threaded = args[3] if len(args) > 3 else kwargs.get("check_same_thread", True)
            if not is_single_threaded:
                # A callback needs the GIL while SQLite holds the connection's lock, so steps could deadlock on it.
                call_when_lifted(functools.partial(_remove_authorizer, connection))
                if (rehearsal := current_rehearsal()) is not None:
                    rehearsal.databases.forget()
        return connection

    connect.__module__ = "sqlite3"  # where `pickle` finds it
    module.connect = module.dbapi2.connect = connect


class _Authorizer:
    """The authorizer of a connection to `file`, which `is_own` if a flow's function has opened it.

    SQLite calls it for each action of a statement that it compiles, and takes an exception for a denial.
    """

    def __init__(self, sqlite3: Any, file: str, *, is_own: bool) -> None:
        self._sqlite3 = sqlite3
        self._file = file
        self._is_own = is_own
        self._is_creating = False

    def __call__(self, action: int, table: str | None, _column: object, schema: str | None, _trigger: object) -> int:
        sqlite3 = self._sqlite3
        changes_rows = action in (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE)
        changes_rows = changes_rows and schema == "main" and table != "sqlite_master"
        if changes_rows and self._is_own:
            if guards_connections():
                report_connection_use(_MODIFY_DATABASE)
        elif (rehearsal := current_rehearsal()) is not None:
            is_change = changes_rows or self._changes_schema(action, table, schema)
            if is_change and guards_connections() and not rehearsal.owns(self._file):
                prevent_effect(_MODIFY_DATABASE)
        return int(sqlite3.SQLITE_OK)

    def _changes_schema(self, action: int, subject: str | None, schema: str | None) -> bool:
        sqlite3 = self._sqlite3
        if action == sqlite3.SQLITE_ALTER_TABLE:
            return subject == "main"
        if schema != "main":
            return False
        # CREATE TABLE IF NOT EXISTS always reports an insert, but an update of the schema only if it creates the table.
        # The first use of a function such as `json_each` reports that update too.
        self._is_creating |= action in (sqlite3.SQLITE_CREATE_TABLE, sqlite3.SQLITE_CREATE_VIEW)
        if action == sqlite3.SQLITE_UPDATE:
            return self._is_creating
        return action in (sqlite3.SQLITE_DELETE, sqlite3.SQLITE_CREATE_INDEX, sqlite3.SQLITE_CREATE_TRIGGER)


def _remove_authorizer(connection: Any) -> None:
    with suppress(connection.Error):  # it is closed
        connection.set_authorizer(None)


class OpenDatabases:
    """The connections to SQLite files that a rehearsed function could use, such as those that its module has opened.

    A test may have opened them before Graft was imported, so only the garbage collector knows them all.
    """

    def __init__(self) -> None:
        self._found: list[tuple[Any, str]] | None = None

    def guard(self) -> None:
        sqlite3 = sys.modules.get("sqlite3")
        if sqlite3 is None:
            return
        if self._found is None:
            self._found = list(_find_connections(sqlite3))
        for connection, file in self._found:
            with suppress(sqlite3.Error):  # it is closed
                connection.set_authorizer(_Authorizer(sqlite3, file, is_own=False))
                call_when_lifted(functools.partial(_remove_authorizer, connection))

    def forget(self) -> None:
        self._found = None


def _find_connections(sqlite3: Any) -> Iterator[tuple[Any, str]]:
    """Yield each open connection to a file that this thread may use, with that file."""
    classes = [sqlite3.Connection]
    for cls in classes:
        classes += cls.__subclasses__()
    for value in gc.get_referrers(*classes):
        if type(value) in classes:
            with suppress(sqlite3.Error):
                (_, _, file), *_ = sqlite3.Cursor(value).execute("pragma database_list")
                if file:
                    yield value, os.fsdecode(file)


def _is_file(database: str) -> bool:
    if database.startswith("file:"):
        uri = urlsplit(database)
        return _is_file(uri.path) and parse_qs(uri.query).get("mode") != ["memory"]
    return database not in ("", ":memory:")
