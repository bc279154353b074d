"""The state of a simulation's PostgreSQL database, which Graft reads and resets through a connection of its own."""

from __future__ import annotations

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote as quote_url

import msgspec

from graft.errors import UsageError
from graft.sim.full.protection import allow_connections
from graft.sim.full.snapshots import Snapshot, snapshot_tables
from graft.sim.full.tables import Table
from graft.sim.services.postgresql.connections import Server, explained, import_psycopg, quote
from graft.sim.services.postgresql.schema import USER_RELATION, Checkpoint
from graft.sim.services.postgresql.server import new_database_name
from graft.sim.services.state import Address

if TYPE_CHECKING:
    from psycopg import Connection

LOCK_SECONDS: Final = 30
COPY_ATTEMPTS: Final = 12  # Each waits five seconds for the sessions that are ending.
VACUUM_INTERVAL: Final = 50  # in resets, each of which leaves dead rows in the catalogs
_SESSION: Final = f"""
    set search_path = ''; set timezone = 'UTC'; set datestyle = 'ISO'; set extra_float_digits = 3;
    set client_min_messages = error; set lock_timeout = '{LOCK_SECONDS}s'; set row_security = off; set jit = off
"""
_VACUUM: Final = "vacuum pg_class, pg_attribute, pg_type, pg_depend, pg_constraint, pg_index, pg_attrdef, pg_trigger"

_HAS_OWN_SETTINGS: Final = """
    select from pg_database d where datname = current_database()
    and (datacl is not null or exists (select from pg_db_role_setting where setdatabase = d.oid))
"""
_IS_EXCLUSIVE: Final = """
    locktype = 'relation' and mode = 'AccessExclusiveLock'
    and database = (select oid from pg_database where datname = current_database())
"""
_SEQUENCES: Final = f"""
    select c.oid::regclass::text as name, pg_sequence_last_value(c.oid) as last_value, seqincrement
    from pg_sequence join pg_class c on c.oid = seqrelid
    where {USER_RELATION} and c.oid not in (select relation from pg_locks where {_IS_EXCLUSIVE})
"""
_ADVANCE: Final = f"""
    select setval(name, value) from unnest(%s::text[], %s::bigint[]) as target (name, value)
    join ({_SEQUENCES}) s using (name) where last_value is null or sign(value - last_value) = sign(seqincrement)
"""

# A generated column takes its values from a sequence, or is a primary key that defaults to a UUID.
_TABLES: Final = f"""
    with tables as (
        select c.oid, relkind, case nspname when 'public' then '' else nspname || '.' end || relname as label, (
            select attnum from pg_attribute
            left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
            left join pg_constraint key on (conrelid, contype, conkey) = (attrelid, 'p', array[attnum])
            where attrelid = c.oid and not attisdropped and (
                attidentity <> ''
                or key.oid is not null and atttypid = 'uuid'::regtype and atthasdef
                or exists (
                    select from pg_depend join pg_sequence on seqrelid = refobjid
                    where (classid, objid) = ('pg_attrdef'::regclass, pg_attrdef.oid)
                )
            )
            order by key.oid is null, attnum limit 1
        ) as generated
        from pg_class c join pg_namespace n on n.oid = relnamespace
        where relkind in ('r', 'p', 'm') and relispopulated and not relispartition and {USER_RELATION}
    )
    select
        label,
        case relkind when 'r' then 'only ' else '' end || t.oid::regclass,
        array(
            select attname::text from pg_attribute
            where attrelid = t.oid and attnum > 0 and not attisdropped order by attnum
        ),
        (select attname from pg_attribute where (attrelid, attnum) = (t.oid, generated)),
        (
            select json_object_agg(attname, parent.label) from pg_constraint
            join tables parent on parent.oid = confrelid
            join pg_attribute on (attrelid, attnum) = (conrelid, conkey[array_position(confkey, parent.generated)])
            where conrelid = t.oid
        ),
        exists (
            select from pg_locks where {_IS_EXCLUSIVE}
            and (relation = t.oid or relation in (select inhrelid from pg_inherits where inhparent = t.oid))
        )
    from tables t order by label
"""


class PostgresqlDatabase:
    """A new database on the simulation's server. It implements `graft.sim.services.state.Database`.

    Attributes:
        name: Its name, which is the only one that the proxy may admit.
        resets: The number of resets so far.
        has_private_server: Whether tasks may change the server's roles.
    """

    def __init__(self, variable: str, server: Server) -> None:
        self.name = new_database_name(server.owner)
        self._variable = variable
        self._server = server
        self.resets = 0
        self.has_private_server = server.is_private
        self._last_read: dict[str, Table] = {}
        with explained(f"create a database for {variable}"):
            # Unlike template1, this template is always empty, and has no sessions that would prevent copying it.
            self._create(self.name, "template0")
            self._connection = self._open_session()
            self._checkpoint = Checkpoint.take(self._connection)

    def _connect(self, database: str) -> Connection[Any]:
        def connect() -> Connection[Any]:
            allow_connections(self.upstream, this_thread=True)
            return self._server.connect(database)

        # Only that thread is allowed to reach the server. Tasks must go through the proxy.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(connect).result()

    def _open_session(self) -> Connection[Any]:
        connection = self._connect(self.name)
        connection.execute(_SESSION)
        return connection

    def _create(self, name: str, template: str) -> None:
        statement = f"create database {quote(name)} template {quote(template)}"
        with self._connect(self._server.database) as connection:
            for _ in range(COPY_ATTEMPTS - 1):
                with suppress(import_psycopg().errors.ObjectInUse):
                    connection.execute(statement)
                    return
            connection.execute(statement)

    @property
    def upstream(self) -> Address:
        return self._server.address

    def url(self, host: str, port: int) -> str:
        credentials = quote_url(self._server.user, safe="")
        if self._server.password:
            credentials += f":{quote_url(self._server.password, safe='')}"
        return f"postgresql://{credentials}@{host}:{port}/{self.name}"

    def mark(self) -> None:
        with explained(f"read what imports have written to {self._variable}"):
            self._checkpoint = Checkpoint.take(self._connection)

    def reset(self) -> None:
        self._last_read = {}
        self.resets += 1
        with explained(f"reset {self._variable}"):
            self._checkpoint.restore(self._connection, self._variable)
            if self.resets % VACUUM_INTERVAL == 0:
                self._connection.execute(_VACUUM)

    def describe(self) -> object:
        with explained(f"read what imports have written to {self._variable}"):
            checkpoint = Checkpoint.take(self._connection)
        names = sorted((entry.kind, entry.name) for entry in checkpoint.objects)
        return self._server.template_owner, names, sorted(checkpoint.settings), checkpoint.script

    def save_copy(self) -> bytes:
        template = new_database_name(self._server.template_owner)
        with explained(f"copy the database of {self._variable}"):
            if self._connection.execute(_HAS_OWN_SETTINGS).fetchall():
                raise UsageError(f"the database of {self._variable} has settings or privileges, which a copy lacks")
            self._connection.close()
            try:
                self._create(template, self.name)
            finally:
                self._connection = self._open_session()
        return template.encode()

    def load_copy(self, copy: bytes) -> None:
        self._connection.close()
        with explained(f"copy the migrated database of {self._variable}"):
            with self._connect(self._server.database) as connection:
                connection.execute(f"drop database {quote(self.name)} with (force)")
            self._create(self.name, copy.decode())
            self._connection = self._open_session()

    def lock_waits(self) -> dict[int, list[int]]:
        """Return the sessions that wait for a lock, and those that block each, by process id."""
        query = "select pid, pg_blocking_pids(pid) from pg_locks where not granted"
        return {pid: blockers for pid, blockers in self._connection.execute(query) if blockers}

    def cancel_statement(self, pid: int) -> None:
        self._connection.execute("select pg_cancel_backend(%s)", [pid])

    def snapshot(self) -> Snapshot:
        return snapshot_tables(self.tables(), self._variable)

    def tables(self) -> dict[str, Table]:
        """Return the committed rows. Their values are JSON, in which a timestamp is a string in ISO format."""
        tables = {}
        with explained(f"read the tables of {self._variable}"):
            for label, source, columns, generated, parents, is_locked in self._connection.execute(_TABLES).fetchall():
                name = f"{self._variable}:{label}"
                if is_locked:
                    tables[name] = self._locked_table(name)
                    continue
                records = self._connection.execute(f"select to_jsonb(t.*) from {source} t")
                rows = [[record[column] for column in columns] for (record,) in records]
                references = {column: f"{self._variable}:{parent}" for column, parent in (parents or {}).items()}
                tables[name] = Table(columns, rows, generated or "", references)
        self._last_read = tables
        return dict(tables)

    def _locked_table(self, name: str) -> Table:
        """Return the last rows read from a table that a paused task has locked. Waiting for it would never end."""
        if name not in self._last_read:
            raise UsageError(
                f"cannot read {name}: an open transaction has locked it, as TRUNCATE and ALTER TABLE do",
                hint="commit that transaction before the task or `setup` returns",
            )
        return self._last_read[name]

    def read_sequences(self) -> dict[str, int]:
        """Return the last value of each sequence that has been used."""
        with explained(f"read the sequences of {self._variable}"):
            return dict(
                self._connection.execute(
                    f"select name, last_value from ({_SEQUENCES}) s where last_value is not null"
                ).fetchall()
            )

    def advance_sequences(self, values: Mapping[str, int]) -> None:
        """Skip the values up to those that `read_sequences` has returned in another run."""
        with explained(f"advance the sequences of {self._variable}"):
            self._connection.execute(_ADVANCE, [list(values), list(values.values())])

    def close(self) -> None:
        self._connection.close()


def open_database(variable: str, server: str) -> PostgresqlDatabase:
    """Create an empty database on the server that `provide_server` has yielded. Raises `UsageError`."""
    return PostgresqlDatabase(variable, msgspec.json.decode(server, type=Server))
