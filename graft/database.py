"""Exactly-once database steps, for sqlite3, psycopg 3, SQLAlchemy and Django.

A step runs at least once, because Graft's log and the user's database cannot commit together. So the database keeps
its own record: one transaction claims a row for the step, runs the user's function and stores its result in that row.
Either all three commit or none does, and a later attempt that finds the row returns its result.

The claim comes first. An overlapping attempt then blocks on the primary key at every isolation level, and never runs
the function unless the first one rolls back. Looking for the row and inserting it last would run the function twice.

A row is in one of three states:

==============  =======  ==================================================================================
`call_digest`   result   Meaning
==============  =======  ==================================================================================
set             set      The transaction committed.
set             NULL     The function ended the transaction itself, so only an operator knows what applied.
empty           NULL     An undo found that the step had not committed, and now it never will.
==============  =======  ==================================================================================

On PostgreSQL, the function may change the search path or the role. The result is therefore written to the table that
has the claim, by its qualified name, and in the role that made the claim.

The protocol is written once, as coroutines. With a synchronous driver they never suspend, so they need no event loop.
"""

from __future__ import annotations

import hashlib
import inspect
import re
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast
from weakref import WeakKeyDictionary

import msgspec

from graft.ids import TRANSACTIONS_TABLE
from graft.sdk.database_drivers import (
    BODY_HINT,
    LOCK_CREATION,
    Driver,
    TransactionError,
    adapt,
    driver_error,
    is_error,
    resolve,
)
from graft.sdk.outbox.table import create_table
from graft.usercode.by_value.files import without_digests
from graft.usercode.calling_step import running_step, thread_owner
from graft.usercode.context import Context
from graft.utilities.coroutines import run_sync
from graft.values import CodecError, Decoder, Encoder
from graft.values.encoding import exact_value

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt

__all__ = ["TransactionError", "ahas_committed", "atransact", "create_outbox", "has_committed", "prune", "transact"]


MAX_RESULT_BYTES: Final = 1 << 20
MAX_CLAIMS: Final = 5  # the table may be missing, and then an overlapping attempt may win

_TABLE: Final = TRANSACTIONS_TABLE
_CREATE: Final = """CREATE TABLE IF NOT EXISTS {table} (
    id TEXT PRIMARY KEY,
    run_id TEXT NOT NULL,
    step_key TEXT NOT NULL,
    call_digest TEXT NOT NULL,
    result TEXT,
    recorded_at BIGINT NOT NULL
)"""
_INSERT: Final = (
    "INSERT INTO {table} (id, run_id, step_key, call_digest, result, recorded_at) "
    "VALUES (:id, :run_id, :step_key, :call_digest, :result, :recorded_at) ON CONFLICT (id) "
)
_CLAIM: Final = _INSERT + "DO NOTHING"
# Under SERIALIZABLE, an UPDATE would take predicate locks, and so make unrelated steps conflict.
_RECORD: Final = _INSERT + "DO UPDATE SET result = excluded.result"
_SELECT: Final = "SELECT call_digest, result FROM {table} WHERE id = :id"
_PRUNE: Final = "DELETE FROM {table} WHERE recorded_at < :cutoff AND (result IS NOT NULL OR call_digest = '')"
_SELECT_SETTINGS: Final = f"""SELECT (
    SELECT CAST(nspname AS TEXT) FROM pg_catalog.pg_class JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
    WHERE pg_class.oid = to_regclass('{_TABLE}')
), current_setting('search_path'), current_setting('role')"""
_SET_LOCAL_ROLE: Final = "SELECT set_config('role', :role, true)"
_SET_SEARCH_PATH: Final = "SELECT set_config('search_path', :search_path, false)"

# PostgreSQL's SQLSTATE, and the start of SQLite's message.
_NO_TABLE: Final = ("42P01", f"no such table: {_TABLE}")
_NO_SAVEPOINT: Final = ("3B001", "no such savepoint")
_SERIALIZATION_FAILURE: Final = ("40001",)


_lock: Final = threading.Lock()
_names: Final[WeakKeyDictionary[Context, set[object]]] = WeakKeyDictionary()  # of calls that run or have succeeded
_busy_connections: Final[set[object]] = set()  # by `id`


def transact[Connection, *Arguments, T](
    ctx: Context,
    connection: Connection,
    body: Callable[[Connection, *Arguments], T],
    /,
    *args: *Arguments,
    name: str = "",
    schema: str | None = None,
) -> T:
    """Call `body(connection, *args)` in a transaction that commits once, however often the step runs.

    The result is recorded in the same transaction, in the table `graft_transactions`. Later attempts return it without
    calling `body`. If `body` raises, the transaction is rolled back and nothing is recorded.

    Args:
        ctx: The step's context.
        connection: A connection of sqlite3, psycopg, SQLAlchemy or Django, or a SQLAlchemy `Session` or
            `scoped_session`. It must not be in a transaction, nor, except for Django's, in autocommit mode.
        body: A module-level function that does not commit or roll back.
        args: Its further arguments, which must be storable and equal on every attempt.
        name: A name that distinguishes this transaction from the step's others.
        schema: The PostgreSQL schema of the table. By default, the connection's search path decides, and so must be
            the same on every attempt.

    Returns:
        The recorded result, with its exact types.

    Raises:
        TransactionError: An argument or the result is unsuitable, or the record does not match this call.
    """
    return cast("T", run_sync(_transact(ctx, _adapt(connection, is_async=False), body, args, name, schema)))


async def atransact[Connection, *Arguments, T](
    ctx: Context,
    connection: Connection,
    body: Callable[[Connection, *Arguments], Awaitable[T]],
    /,
    *args: *Arguments,
    name: str = "",
    schema: str | None = None,
) -> T:
    """Like `transact`, for an async `body` and an async connection or session of psycopg or SQLAlchemy."""
    return cast("T", await _transact(ctx, _adapt(connection, is_async=True), body, args, name, schema))


def has_committed(ctx: Context, connection: object, /, *, name: str = "", schema: str | None = None) -> bool:
    """Return whether the step that is being undone committed its transaction.

    An interrupted step is undone whether or not it did. This waits for a transaction that is still open, and after it
    has returned False, no attempt of that step can commit.

    Args:
        ctx: The context of the step's undo.
        connection: A connection to the step's database, as for `transact`.
        name: The name that the step passed to `transact`.
        schema: The schema that the step passed to `transact`.

    Raises:
        TransactionError: The caller is not an undo, the connection is unsuitable, or the outcome is unknown.
    """
    return run_sync(_has_committed(ctx, _adapt(connection, is_async=False), name, schema))


async def ahas_committed(ctx: Context, connection: object, /, *, name: str = "", schema: str | None = None) -> bool:
    """Like `has_committed`, for an async connection or session of psycopg or SQLAlchemy."""
    return await _has_committed(ctx, _adapt(connection, is_async=True), name, schema)


def prune(connection: object, /, *, older_than: timedelta, schema: str | None = None) -> int:
    """Delete old records, except for those whose outcome is unknown, and return their number.

    Args:
        connection: A connection, as for `transact`.
        older_than: The age of the records to delete. It must exceed the time for which a run can be resumed, retried
            or undone, because a step without a record runs again.
        schema: The schema of the table, as for `transact`.
    """
    if not isinstance(older_than, timedelta) or older_than <= timedelta(0):
        raise TransactionError(f"`older_than` must be a positive timedelta, not {older_than!r}")
    cutoff = int(time.time() - older_than.total_seconds())
    return run_sync(_prune(_adapt(connection, is_async=False), cutoff, schema))


def create_outbox(connection: object, /) -> None:
    """Create the table `graft_outbox`, unless it exists. Call this in a migration if workers may not create tables.

    Args:
        connection: A connection of a kind that `transact` takes. If it is in a transaction, the caller commits that.
    """
    create_table(_adapt(connection, is_async=False))


# The protocol


class _Record(NamedTuple):
    call_digest: str
    result: str | None


class _Settings(NamedTuple):
    """The state of a PostgreSQL session that decides which table a statement uses, and whether it may."""

    schema: str | None = None  # in which the search path finds the table
    search_path: str = ""
    role: str = ""


class _TransactionEnded(Exception):
    """The body has committed or rolled back, and may have committed more since."""


async def _transact(
    ctx: Context, driver: Driver, body: Callable[..., Any], args: tuple[Any, ...], name: str, schema: str | None
) -> Any:
    _check_context(ctx)
    _check_body(body)
    table = _table_name(driver, schema)
    row = _make_row(ctx, ctx.idempotency_key, name, _call_digest(body, args))
    with _reserve_name(ctx, name), _reserve_connection(driver):
        try:
            async with _claim(driver, table, row) as record:
                if record is not None:
                    text = _recorded_result(table, row, record)
                    ctx._record_commit()
                    return _decode(text)
                before = await _read_settings(driver)
                table = _table_name(driver, schema or before.schema)
                text = _encode_result(await _call_body(driver, body, args))
                result = _decode(text)  # so that a retry is known to be able to
                after = await _read_settings(driver)
                await _switch_role(driver, after.role, before.role)
                await driver.execute(_RECORD.format(table=table), row | {"result": text})
                await _switch_role(driver, before.role, after.role)  # for the body's deferred triggers
        except _TransactionEnded as ended:
            async with _claim(driver, table, row):  # noqa: ASYNC120 - a rollback has removed the claim
                pass
            raise _unknown_outcome(table, row) from ended.__cause__
        ctx._record_commit()
        if schema is None and after.schema != before.schema:
            await _restore_search_path(driver, before)
        return result


async def _has_committed(ctx: Context, driver: Driver, name: str, schema: str | None) -> bool:
    _check_context(ctx)
    if not ctx.undoes_key:
        raise TransactionError("`has_committed` works only in an undo", hint="`transact` already skips a repeat")
    table = _table_name(driver, schema)
    row = _make_row(ctx, ctx.undoes_key, name, call_digest="")
    with _reserve_connection(driver):
        async with _claim(driver, table, row) as record:
            if record is not None and record.call_digest and record.result is None:
                raise _unknown_outcome(table, row)
            return record is not None and record.result is not None


async def _prune(driver: Driver, cutoff: int, schema: str | None) -> int:
    statement = _PRUNE.format(table=_table_name(driver, schema))
    with _reserve_connection(driver):
        try:
            async with driver.transaction():
                return int((await driver.execute(statement, {"cutoff": cutoff})).rowcount)
        except Exception as error:
            if is_error(error, _NO_TABLE):
                return 0
            raise


@asynccontextmanager
async def _claim(driver: Driver, table: str, row: dict[str, Any]) -> AsyncIterator[_Record | None]:
    """Open a transaction that inserts `row`, and yield None, or else the record that has its id.

    The table is created only once it proves to be missing, so a role that may not create tables can use one.
    """
    for remaining in reversed(range(MAX_CLAIMS)):
        is_claimed = False
        try:
            async with driver.transaction():
                record = None
                if (await driver.execute(_CLAIM.format(table=table), row)).rowcount != 1:
                    found = await _fetch_row(driver, _SELECT.format(table=table), row)
                    if not found:
                        raise TransactionError(f"the record of `{row['step_key']}` was deleted while it was being read")
                    record = _Record(*found)
                is_claimed = True
                yield record
                return
        except Exception as error:
            # Above READ COMMITTED, the loser of an overlap needs a new snapshot to see the winner's row.
            if is_claimed or not remaining or not is_error(error, _NO_TABLE + _SERIALIZATION_FAILURE):
                raise
            needs_table = is_error(error, _NO_TABLE)
        if needs_table:
            async with driver.transaction():
                if driver.is_postgresql:  # where concurrent `IF NOT EXISTS` statements collide in the catalog
                    await driver.execute(LOCK_CREATION, {})
                await driver.execute(_CREATE.format(table=table), {})


async def _fetch_row(driver: Driver, statement: str, parameters: dict[str, Any]) -> list[Any]:
    """Return the columns of a query's first row, or an empty list if it has no rows."""
    row = await resolve((await driver.execute(statement, parameters)).fetchone())
    return [column.decode() if isinstance(column, bytes) else column for column in row or ()]


def _table_name(driver: Driver, schema: str | None) -> str:
    """Return the table's name in SQL, without any character that a driver could take for a placeholder."""
    if schema is None:
        return _TABLE
    if not (isinstance(schema, str) and schema):
        raise TransactionError(f"`schema` must be the name of a schema, not {schema!r}")
    if not driver.is_postgresql:
        raise TransactionError("`schema` is only for PostgreSQL", hint="omit it")
    escaped = re.sub(r'[\\":%]', lambda match: f"\\{ord(match[0]):04X}", schema)
    return f'"{schema}".{_TABLE}' if escaped == schema else f'U&"{escaped}".{_TABLE}'


async def _read_settings(driver: Driver) -> _Settings:
    return _Settings(*await _fetch_row(driver, _SELECT_SETTINGS, {})) if driver.is_postgresql else _Settings()


async def _switch_role(driver: Driver, current: str, role: str) -> None:
    if role != current:
        await driver.execute(_SET_LOCAL_ROLE, {"role": role})


async def _restore_search_path(driver: Driver, before: _Settings) -> None:
    """Revert a body's `SET search_path`, or else a repeat on this connection would look for the record elsewhere.

    Only after the commit can it be told from `SET LOCAL`. No caller can rely on it, since a repeat skips the body.
    """
    async with driver.transaction():
        if (await _read_settings(driver)).search_path != before.search_path:
            await driver.execute(_SET_SEARCH_PATH, {"search_path": before.search_path})


async def _call_body(driver: Driver, body: Callable[..., Any], args: tuple[Any, ...]) -> Any:
    """Return the body's result. Raises _TransactionEnded, which shows in that a savepoint has disappeared."""
    await driver.execute("SAVEPOINT graft_claim", {})
    try:
        result = body(driver.connection, *args)
        if inspect.isawaitable(result) != driver.is_async:
            if inspect.iscoroutine(result):
                result.close()
            raise TransactionError("`atransact` takes an `async def`, and `transact` takes a `def`")
        result = await resolve(result)
    except Exception as error:
        if not hasattr(driver_error(error), "sqlite_errorcode"):  # after which SQLite may roll back by itself
            try:
                await driver.execute("ROLLBACK TO graft_claim", {})  # noqa: ASYNC120 - cancellation takes precedence
            except Exception as failure:
                if is_error(failure, _NO_SAVEPOINT):
                    raise _TransactionEnded from error
        raise
    await driver.flush()
    try:
        await driver.execute("RELEASE graft_claim", {})
    except Exception as error:
        if is_error(error, _NO_SAVEPOINT):
            raise _TransactionEnded from None
        raise
    return result


def _make_row(ctx: Context, key: str, name: str, call_digest: str) -> dict[str, Any]:
    """Return a row without a result. Its id includes the run's start, because run ids, and so keys, can be reused."""
    if not isinstance(name, str):
        raise TransactionError(f"`name` must be a string, not {name!r}")
    return {
        "id": hashlib.sha256(msgspec.json.encode([ctx.run_id, ctx.run_started_ms, key, name])).hexdigest(),
        "run_id": ctx.run_id,
        "step_key": key,
        "call_digest": call_digest,
        "result": None,
        "recorded_at": int(time.time()),
    }


def _call_digest(body: Callable[..., Any], args: tuple[Any, ...]) -> str:
    """Identify an operation. A key alone does not: after a retry, a map can have another item in the same position."""
    call = _encode({"function": body.__qualname__, "args": list(args)}, "the call", order="sorted")
    return hashlib.sha256(without_digests(call.decode()).encode()).hexdigest()


def _recorded_result(table: str, row: dict[str, Any], record: _Record) -> str:
    if not record.call_digest:
        raise TransactionError(f"`{row['step_key']}` has been undone, so it can no longer commit")
    if record.result is None:
        raise _unknown_outcome(table, row)
    if record.call_digest != row["call_digest"]:
        raise TransactionError(
            f"`{row['step_key']}` has already committed with another function or other arguments",
            hint="compute times and random values in the body or in an earlier step, and give maps an `each_key`",
        )
    return record.result


def _unknown_outcome(table: str, row: dict[str, Any]) -> TransactionError:
    return TransactionError(
        f"the body of `{row['step_key']}` committed or rolled back by itself, so it may be partly applied",
        hint=f"in a body, {BODY_HINT}. Give pandas' `to_sql` a SQLAlchemy connection, since it commits one of "
        f"sqlite3. To run the step again, revert its changes and DELETE FROM {table} WHERE id = '{row['id']}'",
    )


def _check_context(ctx: object) -> None:
    if not isinstance(ctx, Context):
        raise TransactionError("the first argument must be the step's context", hint="give the task a parameter `ctx`")


def _check_body(body: object) -> None:
    """Refuse closures, partials and bound methods, whose inputs `_call_digest` cannot see."""
    if not inspect.isfunction(body) or "<" in body.__qualname__:
        hint = "pass its inputs as arguments, so that they can be compared with those of an earlier attempt"
        raise TransactionError("the body must be a function that is defined at module level", hint=hint)


def _encode(value: Any, subject: str, order: Any = None) -> bytes:
    encoder = Encoder(None)
    if order is not None:  # a digest, which must match those that earlier releases have committed
        encoder.history_version = 0
    try:
        return msgspec.json.encode(exact_value(value, lambda: encoder), order=order)
    except CodecError as error:
        raise TransactionError(f"{subject}{error.path} {error.message}", hint=error.hint) from None
    except ValueError as error:  # such as a lone surrogate
        raise TransactionError(f"{subject} cannot be stored: {error}") from None


def _encode_result(result: Any) -> str:
    data = _encode(result, "the result")
    if len(data) > MAX_RESULT_BYTES:
        message = f"the result takes {len(data)} bytes; the limit is {MAX_RESULT_BYTES}"
        raise TransactionError(message, hint="return the ids of rows instead of their content")
    return data.decode()


def _decode(text: str) -> Any:
    """Restore a result with the step's own classes, which may have been sent by value."""
    step = running_step() or thread_owner()
    if step is None:
        decoder = Decoder()
    else:
        from graft.worker.python.typed_values import make_decoder  # The step's worker has imported it.

        decoder = make_decoder(cast("RunningAttempt", step.attempt), pickle=False)
    try:
        return decoder.decode(msgspec.json.decode(text))
    except CodecError as error:
        raise TransactionError(error.message, hint=error.hint) from None


@contextmanager
def _reserve_name(ctx: Context, name: str) -> Iterator[None]:
    """Refuse a second call that would be mistaken for a repeat of the first. A call that failed may be repeated.

    Numbering the calls instead would apply one twice if their order or count differed between attempts.
    """
    with _lock:
        names = _names.setdefault(ctx, set())
    message = f"this step already has a transaction named {name!r}" if name else "this step already has a transaction"
    _reserve(names, name, message, hint="give each further one a `name` that is the same on every attempt")
    try:
        yield
    except BaseException:
        names.remove(name)
        raise


@contextmanager
def _reserve_connection(driver: Driver) -> Iterator[None]:
    key = id(driver.connection)
    _reserve(_busy_connections, key, "the connection is already in a transaction", hint="open one for each step")
    try:
        yield
    finally:
        _busy_connections.remove(key)


def _reserve(reserved: set[object], key: object, message: str, hint: str) -> None:
    with _lock:
        if key in reserved:
            raise TransactionError(message, hint=hint)
        reserved.add(key)


def _adapt(connection: object, *, is_async: bool) -> Driver:
    hint = "`atransact` and `ahas_committed` take async connections, and the other functions do not"
    return adapt(connection, is_async=is_async, async_hint=hint)
