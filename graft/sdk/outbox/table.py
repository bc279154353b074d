"""The outbox table and its statements.

Ids are assigned at the insert, so rows commit out of order, and a cursor would skip some. Rows are deleted instead.
`retry_at` is 0 in a new row, a Unix time in a refused one, and NULL in one that waits for an operator. New rows sort
first, so no number of refused ones holds them up.
"""

from __future__ import annotations

import os
import sys
import time
import zlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from graft.api.starts import TOKEN_PREFIX
from graft.ids import OUTBOX_TABLE
from graft.plan.app_problems import MAX_REFUSED_ROWS
from graft.plan.peers import ALIAS_PREFIX
from graft.sdk.database_drivers import LOCK_CREATION, Driver, TransactionError, is_error, resolve
from graft.utilities.coroutines import run_sync

if TYPE_CHECKING:
    from graft.use_cases.connections.location import Location

TABLE: Final = OUTBOX_TABLE
BATCH_SIZE: Final = 100

_CREATE: Final = """CREATE TABLE IF NOT EXISTS {table} (
    id {id_type},
    app TEXT NOT NULL,
    namespace TEXT NOT NULL,
    token TEXT NOT NULL,
    flow TEXT NOT NULL,
    run_id TEXT NOT NULL,
    payload TEXT NOT NULL,
    created_at BIGINT NOT NULL,
    refusals INTEGER NOT NULL DEFAULT 0,
    retry_at BIGINT DEFAULT 0,
    error TEXT
)"""
_INDEXES: Final = {"due": "app, namespace, retry_at, id", "run": "run_id"}
_INSERT: Final = (
    f"INSERT INTO {TABLE} (app, namespace, token, flow, run_id, payload, created_at) "
    "VALUES (:app, :namespace, :token, :flow, :run_id, :payload, :now)"
)
# Many rows travel as one JSON parameter, so the statement is the same for any number, and meets no limit on parameters.
_INSERT_SELECTED: Final = (
    f"INSERT INTO {TABLE} (app, namespace, created_at, token, flow, run_id, payload) "
    "SELECT CAST(:app AS TEXT), CAST(:namespace AS TEXT), CAST(:now AS BIGINT), "
)
_INSERT_MANY_POSTGRESQL: Final = (
    f"{_INSERT_SELECTED} item->>0, item->>1, item->>2, item->>3 "
    "FROM json_array_elements(CAST(CAST(:rows AS TEXT) AS JSON)) WITH ORDINALITY AS items (item, n) ORDER BY n"
)
_INSERT_MANY_SQLITE: Final = (
    f"{_INSERT_SELECTED} json_extract(value, '$[0]'), json_extract(value, '$[1]'), json_extract(value, '$[2]'), "
    "json_extract(value, '$[3]') FROM json_each(:rows) ORDER BY key"
)
_SELECT_ROWS: Final = (
    f"SELECT token, flow, run_id, payload, id, refusals, error FROM {TABLE} WHERE app = :app AND namespace = :namespace"
)
_SELECT_DUE: Final = f"{_SELECT_ROWS} AND retry_at <= :now ORDER BY retry_at, id LIMIT {BATCH_SIZE}"
_SELECT_AFTER: Final = f"{_SELECT_ROWS} AND id > :id ORDER BY id LIMIT {BATCH_SIZE}"
# With `OR`, the database would scan a backlog of new rows instead of using the index.
_SELECT_TIMES: Final = f"SELECT created_at FROM {TABLE} WHERE app = :app AND namespace = :namespace"
_COUNT_REFUSED: Final = (
    f"SELECT count(*), min(created_at) FROM ({_SELECT_TIMES} AND retry_at IS NULL "
    f"UNION ALL {_SELECT_TIMES} AND retry_at > 0 LIMIT {MAX_REFUSED_ROWS}) AS refused"
)
_REFUSE: Final = f"UPDATE {TABLE} SET refusals = refusals + 1, retry_at = :retry_at, error = :error WHERE id = :id"
# The timeout takes the lock from a relay that is frozen, or whose machine has vanished.
_TRY_LOCK: Final = (
    "SELECT pg_try_advisory_xact_lock(:key), set_config('idle_in_transaction_session_timeout', '60s', true)"
)
_LOCK_SPACE: Final = int.from_bytes(b"grft") << 32
_NO_TABLE: Final = ("42P01", f"no such table: {TABLE}")


class Recipient(NamedTuple):
    """The columns that decide which workers relay a row."""

    app: str
    namespace: str


class Row(NamedTuple):
    token: str
    flow: str
    run_id: str
    payload: str
    id: int = 0
    refusals: int = 0
    error: str | None = None


def recipient_at(app: str, location: Location) -> Recipient:
    """Return the recipient of an app's starts. A test has its own, so it shares no rows with real workers."""
    if location.is_temporary:
        return Recipient(app, f"{location.namespace}@{os.path.basename(location.data)}")
    return Recipient(app, location.namespace)


def create_table(driver: Driver) -> None:
    """Create the table if it is missing. A role that may not create tables can use an existing one."""
    if not has_table(driver):
        with driver.atomic():
            run_sync(_create(driver))


def has_table(driver: Driver) -> bool:
    with driver.atomic():
        return run_sync(_has_table(driver))


async def create_in_transaction(driver: Driver) -> None:
    """Create a missing table in a caller's transaction. Simulations and recording tests have no worker to do it."""
    if not await _has_table(driver):
        await _create(driver)


async def _has_table(driver: Driver) -> bool:
    if driver.is_postgresql:
        find = f"SELECT 1 WHERE to_regclass('{TABLE}') IS NOT NULL"
    else:
        find = f"SELECT 1 FROM sqlite_master WHERE name = '{TABLE}'"
    cursor = await driver.execute(find, {})
    return bool(await resolve(cursor.fetchall()))


async def _create(driver: Driver) -> None:
    if driver.is_postgresql:
        # Concurrent `IF NOT EXISTS` statements collide in the catalog.
        await driver.execute(LOCK_CREATION, {})
        id_type = "BIGINT GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY"
    else:
        # If ids were reused, the slower of two relays could delete a new row.
        id_type = "INTEGER PRIMARY KEY AUTOINCREMENT"
    await driver.execute(_CREATE.format(table=TABLE, id_type=id_type), {})
    for name, columns in _INDEXES.items():
        await driver.execute(f"CREATE INDEX IF NOT EXISTS {TABLE}_{name} ON {TABLE} ({columns})", {})


async def insert(driver: Driver, recipient: Recipient, row: Row) -> None:
    """Add a row in the caller's transaction. Creating the table there would abort a concurrent transaction."""
    await _insert(driver, _INSERT, {**recipient._asdict(), **row._asdict()})


async def insert_many(driver: Driver, recipient: Recipient, rows: Sequence[Row]) -> None:
    """Add rows like `insert`, in their order and with one statement."""
    statement = _INSERT_MANY_POSTGRESQL if driver.is_postgresql else _INSERT_MANY_SQLITE
    items = msgspec.json.encode([(row.token, row.flow, row.run_id, row.payload) for row in rows])
    await _insert(driver, statement, {**recipient._asdict(), "rows": items.decode()})


async def _insert(driver: Driver, statement: str, parameters: dict[str, Any]) -> None:
    try:
        await driver.execute(statement, parameters | {"now": int(time.time())})
    except Exception as error:
        if not is_error(error, _NO_TABLE):
            raise
        hint = _creation_hint(driver.connection)
        raise TransactionError(f"the connection's database has no table {TABLE}", hint=hint) from None


def _creation_hint(connection: Any) -> str:
    django = sys.modules.get("django.db.backends.base.base")
    if django is not None and isinstance(connection, django.BaseDatabaseWrapper):
        option = "" if connection.alias == "default" else f" --database {connection.alias}"
        return f'add "graft.django" to INSTALLED_APPS, and run `manage.py migrate{option}`'
    return (
        "start a worker whose `outbox` connects to the same database and schema, "
        "or call `graft.database.create_outbox(connection)` in a migration"
    )


def try_lock(driver: Driver, recipient: Recipient) -> bool:
    """Become the only relay for a recipient until this PostgreSQL transaction ends, and return whether that worked."""
    key = _LOCK_SPACE | zlib.crc32(" ".join(recipient).encode())
    return bool(_execute(driver, _TRY_LOCK, key=key).fetchall()[0][0])


def due_rows(driver: Driver, recipient: Recipient) -> list[Row]:
    """Return the next batch of rows to relay."""
    return _read_rows(_execute(driver, _SELECT_DUE, **recipient._asdict(), now=int(time.time())))


def rows_after(driver: Driver, recipient: Recipient, last_id: int) -> list[Row]:
    """Return a batch of rows in the order of their ids, whether or not they are due."""
    return _read_rows(_execute(driver, _SELECT_AFTER, **recipient._asdict(), id=last_id))


def _read_rows(cursor: Any) -> list[Row]:
    rows = []
    for found in cursor.fetchall():
        columns: list[Any] = [column.decode() if isinstance(column, bytes) else column for column in found]
        rows.append(Row(*columns))
    return rows


def count_refused(driver: Driver, recipient: Recipient) -> tuple[int, int]:
    """Return the number of refused rows, up to a limit, and the Unix time in ms at which the oldest was inserted."""
    count, created_at = _execute(driver, _COUNT_REFUSED, **recipient._asdict()).fetchall()[0]
    return count, 1000 * (created_at or 0)


def find_row(driver: Driver, recipient: Recipient, address: str) -> Row | None:
    """Return a start that has yet to be relayed: the first with an id or a token, or the last with an alias."""
    # The transaction of `has_table` could wait for SQLite's write lock.
    if not run_sync(_has_table(driver)):
        return None

    def select(clauses: str, value: str) -> list[Row]:
        return _read_rows(_execute(driver, f"{_SELECT_ROWS} AND {clauses}", **recipient._asdict(), value=value))

    if address.startswith(TOKEN_PREFIX):
        rows = select("token = :value", address.removeprefix(TOKEN_PREFIX))
    elif address.startswith(ALIAS_PREFIX):
        # PostgreSQL's JSON operators reject a payload that contains a NUL, so the database only preselects.
        alias = address.removeprefix(ALIAS_PREFIX)
        rows = select("payload LIKE :value ORDER BY id DESC", f'%"alias":"{alias}"%')
        return next((row for row in rows if msgspec.json.decode(row.payload).get("alias") == alias), None)
    else:
        rows = select("run_id = :value ORDER BY id", address)
    return rows[0] if rows else None


def delete(driver: Driver, rows: Sequence[Row]) -> None:
    if rows:
        ids = ", ".join(f"{row.id:d}" for row in rows)
        _execute(driver, f"DELETE FROM {TABLE} WHERE id IN ({ids})")


def delete_token(driver: Driver, token: str) -> bool:
    """Delete the row with a token, and return whether there was one."""
    return bool(_execute(driver, f"DELETE FROM {TABLE} WHERE token = :token", token=token).rowcount)


def delete_tokens(driver: Driver, tokens: Sequence[str]) -> None:
    """Delete the rows with these tokens. No index covers them, so this scans the table only once."""
    if driver.is_postgresql:
        listed = "SELECT json_array_elements_text(CAST(CAST(:tokens AS TEXT) AS JSON))"
    else:
        listed = "SELECT value FROM json_each(:tokens)"
    _execute(driver, f"DELETE FROM {TABLE} WHERE token IN ({listed})", tokens=msgspec.json.encode(tokens).decode())


def mark_refused(driver: Driver, row: Row, error: str, retry_seconds: int | None) -> None:
    retry_at = None if retry_seconds is None else int(time.time()) + retry_seconds
    _execute(driver, _REFUSE, id=row.id, error=error, retry_at=retry_at)


def _execute(driver: Driver, statement: str, **parameters: object) -> Any:
    return run_sync(driver.execute(statement, parameters))
