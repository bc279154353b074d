"""One interface to the connections of sqlite3, psycopg 3, SQLAlchemy and Django, for database steps and the outbox.

Its methods are coroutines, which never suspend with a synchronous driver. No driver is imported here before the caller
has passed one of its connections.
"""

from __future__ import annotations

import importlib
import inspect
import re
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from typing import Any, Final, Protocol, cast

from graft.errors import GraftError
from graft.values.classes import class_name, instance_phrase

LOCK_CREATION: Final = "SELECT pg_advisory_xact_lock(444300617332)"  # "graft" in ASCII
BODY_HINT: Final = "return to commit, raise to roll back, and use a savepoint to roll back a part"


class TransactionError(GraftError):
    """A database step or a start in a transaction was refused, because it could not be applied exactly once."""

    __module__ = "graft.database"  # Stored errors and retry policies have this name.


def driver_error(error: Exception) -> BaseException:
    """Return the error that SQLAlchemy or Django has wrapped, or else `error`."""
    is_django = isinstance(error, getattr(sys.modules.get("django.db"), "Error", ()))
    original = error.__cause__ if is_django else getattr(error, "orig", None)
    return original if isinstance(original, BaseException) else error


def is_error(error: Exception, signs: tuple[str, ...]) -> bool:
    original = driver_error(error)
    if original.args and isinstance(fields := original.args[0], dict):  # pg8000 passes on those of the server's message
        return str(fields.get("C")).startswith(signs)
    return str(getattr(original, "sqlstate", None) or getattr(original, "pgcode", None) or original).startswith(signs)


async def resolve(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


class Driver(Protocol):
    connection: Any
    is_async: bool
    is_postgresql: bool

    def transaction(self) -> AbstractAsyncContextManager[None]:
        """Commit the block, or roll it back if it raises. Raises TransactionError if it would not be atomic."""

    def atomic(self) -> AbstractContextManager[object]:
        """Join the open transaction of a synchronous connection, or else begin one that the block commits."""

    async def execute(self, statement: str, parameters: dict[str, Any]) -> Any:
        """Execute a statement with `:name` placeholders, and return a cursor whose rows are tuples."""

    async def flush(self) -> None:
        """Send the writes that the library has buffered."""


def adapt(connection: object, *, is_async: bool, async_hint: str) -> Driver:
    """Return the driver of a connection. `async_hint` is for one of the wrong kind. Raises TransactionError."""
    for module, name, current in _PROXIES:
        if isinstance(connection, getattr(sys.modules.get(module), name, ())):
            connection = current(connection)
    for module, name, adapter in _DRIVERS:
        if isinstance(connection, getattr(sys.modules.get(module), name, ())):
            if name.startswith("Async") != is_async:
                raise TransactionError(f"{instance_phrase(name)} is {'not ' * is_async}asynchronous", hint=async_hint)
            return adapter(connection, is_async)
    hint = "pass a connection of sqlite3, psycopg 3, SQLAlchemy or Django, or a SQLAlchemy session"
    raise TransactionError(f"{instance_phrase(class_name(type(connection)))} is not a supported connection", hint=hint)


def _check_idle(in_transaction: bool) -> None:
    if in_transaction:
        hint = "commit first, or move the earlier statements into the body"
        raise TransactionError("the connection is already in a transaction", hint=hint)


def _check_manual_commit(connection: Any) -> None:
    """Refuse autocommit, in which whatever follows a rollback in the body would be committed without a record."""
    is_sqlite_autocommit = hasattr(connection, "in_transaction") and connection.isolation_level is None
    if is_sqlite_autocommit or getattr(connection, "autocommit", None) is True:
        hint = "connect without `autocommit`, `isolation_level=None` or `isolation_level='AUTOCOMMIT'`"
        raise TransactionError("the connection is in autocommit mode", hint=hint)


def _check_dialect(dialect: str) -> str:
    if dialect not in ("sqlite", "postgresql"):
        raise TransactionError(f"the database must be SQLite or PostgreSQL, not {dialect}")
    return dialect


@contextmanager
def _unprepared(connection: Any) -> Iterator[None]:
    """Keep psycopg from preparing statements, which a pooler in transaction mode, such as PgBouncer, may lose."""
    threshold = getattr(connection, "prepare_threshold", None)
    if threshold is not None:
        connection.prepare_threshold = None
    try:
        yield
    finally:
        if threshold is not None:
            connection.prepare_threshold = threshold


def _to_pyformat(statement: str) -> str:
    return re.sub(r":(\w+)", r"%(\1)s", statement)


async def _enter(stack: AsyncExitStack, manager: Any) -> Any:
    return await stack.enter_async_context(manager) if hasattr(manager, "__aenter__") else stack.enter_context(manager)


class _Sqlite(Driver):
    """A sqlite3 connection. The claim begins the transaction, so it holds no lock while it waits for one."""

    is_postgresql = False

    def __init__(self, connection: Any, is_async: bool) -> None:
        self.connection, self.is_async = connection, is_async

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        if getattr(self.connection, "autocommit", None) is False:
            message = "with `autocommit=False`, a sqlite3 connection is always in a transaction"
            raise TransactionError(message, hint="connect without `autocommit`")
        _check_idle(self.connection.in_transaction)
        _check_manual_commit(self.connection)
        with self.connection:
            yield

    def atomic(self) -> AbstractContextManager[object]:
        return nullcontext() if self.connection.in_transaction else self.connection

    async def execute(self, statement: str, parameters: dict[str, Any]) -> Any:
        cursor = self.connection.cursor()
        cursor.row_factory = None
        return cursor.execute(statement, parameters)


class _Psycopg(Driver):
    """A psycopg connection. Its transaction block makes `commit()` and `rollback()` raise."""

    is_postgresql = True

    def __init__(self, connection: Any, is_async: bool) -> None:
        self.connection, self.is_async = connection, is_async

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        _check_idle(self.connection.info.transaction_status.name not in ("IDLE", "UNKNOWN"))  # UNKNOWN: it is closed
        _check_manual_commit(self.connection)
        if self.connection.info.pipeline_status:
            raise TransactionError("the connection is in pipeline mode", hint="enter the pipeline in the body")
        is_complete = False
        async with AsyncExitStack() as stack:
            await _enter(stack, self.connection.transaction())
            yield
            is_complete = not self.connection.closed
        if not is_complete:  # the block swallows `psycopg.Rollback`, and exits quietly if the connection is closed
            raise TransactionError("the transaction was rolled back", hint="raise an exception other than `Rollback`")

    def atomic(self) -> AbstractContextManager[object]:
        return cast("AbstractContextManager[object]", self.connection.transaction())

    async def execute(self, statement: str, parameters: dict[str, Any]) -> Any:
        import psycopg

        factory: Any = psycopg.AsyncCursor if self.is_async else psycopg.Cursor  # the connection may have another
        cursor = factory(self.connection, row_factory=psycopg.rows.tuple_row)
        with _unprepared(self.connection):
            return await resolve(cursor.execute(_to_pyformat(statement), parameters or None))


class _Session(Driver):
    """A SQLAlchemy session. Its `begin` block refuses statements after a rollback, and listeners refuse the rest."""

    def __init__(self, connection: Any, is_async: bool) -> None:
        import sqlalchemy

        self.connection = connection
        self.is_async = is_async
        self._link: Any = None  # the connection of `transaction`
        self._session = connection.sync_session if is_async else connection
        try:
            self._bind = self._session.bind or self._session.get_bind()  # a subclass may choose, as Flask's does
        except sqlalchemy.exc.UnboundExecutionError:
            raise TransactionError("the session has no engine", hint="create it with `Session(engine)`") from None
        self.is_postgresql = _check_dialect(self._bind.dialect.name) == "postgresql"

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        import sqlalchemy

        _check_idle(self._session.in_transaction())
        _check_idle(isinstance(self._bind, sqlalchemy.Connection) and self._bind.in_transaction())
        async with AsyncExitStack() as stack:
            await _enter(stack, self.connection.begin())
            self._link = await resolve(self.connection.connection())
            self._sync_link = self._link.sync_connection if self.is_async else self._link
            self._transaction = self._session.get_transaction()
            _check_pooled_connection(self._sync_link)
            _listen(stack, self._session, "before_commit", self._on_commit)
            _listen(stack, self._session, "after_begin", self._on_begin)
            yield

    def _on_commit(self, session: Any) -> None:
        if not session.in_nested_transaction():
            raise TransactionError("the body must not commit", hint=BODY_HINT)

    def _on_begin(self, _session: Any, _transaction: Any, link: Any) -> None:
        if link is not self._sync_link:
            self._transaction = None  # in case the body catches the error
            raise TransactionError("the body must use only one of the session's engines", hint="use a step for each")

    def atomic(self) -> AbstractContextManager[object]:
        return nullcontext() if self.connection.in_transaction() else self.connection.begin()

    async def execute(self, statement: str, parameters: dict[str, Any]) -> Any:
        link = self._link or await resolve(self.connection.connection())
        return await _execute_text(link, statement, parameters)

    async def flush(self) -> None:
        _check_active(self._transaction)
        await resolve(self.connection.flush())


class _Core(Driver):
    """A SQLAlchemy connection. Its `begin` block refuses statements after a rollback, and a listener a commit."""

    def __init__(self, connection: Any, is_async: bool) -> None:
        self.connection = connection
        self.is_async = is_async
        self.is_postgresql = _check_dialect(connection.dialect.name) == "postgresql"

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        _check_idle(self.connection.in_transaction())
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._reset)
            self._transaction = await _enter(stack, self.connection.begin())
            link = self.connection.sync_connection if self.is_async else self.connection
            _check_pooled_connection(link)
            _listen(stack, link, "commit", self._on_commit)
            yield

    async def _reset(self) -> None:
        """Make the connection usable again, which it is not after a refused commit."""
        await resolve(self.connection.rollback())

    def _on_commit(self, link: Any) -> None:
        link.connection.rollback()  # SQLAlchemy assumes that a failed commit has ended the transaction
        raise TransactionError("the body must not commit", hint=BODY_HINT)

    def atomic(self) -> AbstractContextManager[object]:
        return nullcontext() if self.connection.in_transaction() else self.connection.begin()

    async def execute(self, statement: str, parameters: dict[str, Any]) -> Any:
        return await _execute_text(self.connection, statement, parameters)

    async def flush(self) -> None:
        _check_active(self._transaction)


def _check_pooled_connection(link: Any) -> None:
    """Refuse a SQLAlchemy connection whose driver is in autocommit mode."""
    pooled = link.connection
    if link.dialect.name == "postgresql":
        _check_manual_commit(pooled.dbapi_connection)
    elif not pooled.driver_connection.in_transaction:  # an engine may emit its own BEGIN
        _check_manual_commit(pooled.driver_connection)


def _check_active(transaction: Any) -> None:
    if transaction is None or not transaction.is_active:
        raise TransactionError("the transaction was rolled back", hint=BODY_HINT)


def _listen(stack: AsyncExitStack, target: Any, event: str, listener: Callable[..., None]) -> None:
    import sqlalchemy

    sqlalchemy.event.listen(target, event, listener)
    stack.callback(sqlalchemy.event.remove, target, event, listener)


async def _execute_text(link: Any, statement: str, parameters: dict[str, Any]) -> Any:
    import sqlalchemy

    with _unprepared(getattr(link, "sync_connection", link).connection.driver_connection):
        return await resolve(link.execute(sqlalchemy.text(statement), parameters))


class _Django(Driver):
    """A Django connection. Its `atomic` block turns autocommit off, and makes `commit()` and `rollback()` raise."""

    is_async = False

    def __init__(self, connection: Any, is_async: bool) -> None:
        self.connection = connection
        self.is_postgresql = _check_dialect(connection.vendor) == "postgresql"

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        _check_idle(not self.connection.get_autocommit())  # `atomic` would then only make a savepoint
        with importlib.import_module("django.db.transaction").atomic(using=self.connection.alias):
            if not self.is_postgresql:
                # Django leaves sqlite3 in autocommit mode, and returns it to that after the block.
                self.connection.connection.isolation_level = "DEFERRED"
            yield

    def atomic(self) -> AbstractContextManager[object]:
        atomic = importlib.import_module("django.db.transaction").atomic
        return cast("AbstractContextManager[object]", atomic(using=self.connection.alias))

    async def execute(self, statement: str, parameters: dict[str, Any]) -> Any:
        cursor = self.connection.cursor()
        with _unprepared(self.connection.connection):
            cursor.execute(_to_pyformat(statement), parameters or None)
        return cursor


_DRIVERS: Final[tuple[tuple[str, str, Callable[[Any, bool], Driver]], ...]] = (
    ("sqlite3", "Connection", _Sqlite),
    ("psycopg", "Connection", _Psycopg),
    ("psycopg", "AsyncConnection", _Psycopg),
    ("sqlalchemy.orm", "Session", _Session),
    ("sqlalchemy.ext.asyncio", "AsyncSession", _Session),
    ("sqlalchemy", "Connection", _Core),
    ("sqlalchemy.ext.asyncio", "AsyncConnection", _Core),
    ("django.db.backends.base.base", "BaseDatabaseWrapper", _Django),
)

_PROXIES: Final[tuple[tuple[str, str, Callable[[Any], object]], ...]] = (
    ("sqlalchemy.orm", "scoped_session", lambda sessions: sessions()),
    ("sqlalchemy.ext.asyncio", "async_scoped_session", lambda sessions: sessions()),
    ("django.utils.connection", "ConnectionProxy", lambda proxy: sys.modules["django.db"].connections[proxy.alias]),
)
"""The objects that stand for another connection in each thread or task, and how to get the caller's."""
