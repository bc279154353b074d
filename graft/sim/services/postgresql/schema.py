"""The objects in a PostgreSQL database, and a checkpoint to which the database can return.

Returning drops every object that was created since, and restores the rows and sequences of the others. Copying a
template database would be simpler, but takes ten times as long and disconnects every client.

An object of the checkpoint that was dropped or altered cannot be restored without `pg_dump`, which a machine with a
test server may not have. That is detected, and reported.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from attrs import frozen

from graft.errors import UsageError
from graft.sim.services.postgresql.connections import quote

if TYPE_CHECKING:
    from psycopg import Connection, Cursor

USER_RELATION: Final = """
    c.oid >= 16384 and c.relpersistence <> 't'
    and not exists (select from pg_depend where (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))
"""
"""A condition on `pg_class c` that excludes what is built in, temporary or part of an extension."""

# Objects from 16384 on are not built in. Those that are an internal part of another one cannot be dropped themselves.
_OBJECTS: Final = """
    with objects (classid, objid) as (
        select classid, objid from pg_depend where objid >= 16384 group by classid, objid
        having not bool_or(deptype in ('i', 'e', 'P') and objsubid = 0)
        union select tableoid, oid from pg_namespace where nspname !~ '^(pg_|information_schema$)'
        union select tableoid, oid from pg_publication
        union select tableoid, oid from pg_foreign_data_wrapper
        union select 'pg_largeobject'::regclass::oid, oid from pg_largeobject_metadata
    )
    select type, identity, case type when 'schema' then 0 else objid end
    from objects, pg_identify_object(classid, objid, 0)
    where type <> 'default acl' and identity !~ '\\mpg_(temp|toast|toast_temp)(_[0-9]+)?\\.'
    order by type <> 'event trigger', type <> 'extension', type <> 'schema', type <> 'table', objid desc
"""
_DEFINITIONS: Final = f"""
    select 'table ' || c.oid::regclass, (attname, atttypid, atttypmod, attnotnull, attidentity, relrowsecurity)::text
    from pg_class c join pg_attribute on attrelid = c.oid where {USER_RELATION} and attnum > 0 and not attisdropped
    union all select 'type ' || enumtypid::regtype, enumlabel from pg_enum
    union all select 'function ' || oid::regprocedure, md5(prosrc) from pg_proc where oid >= 16384
    union all select 'view ' || ev_class::regclass, md5(pg_get_ruledef(oid)) from pg_rewrite where oid >= 16384
    union all select 'trigger ' || tgname, (tgrelid, tgfoid, tgenabled)::text from pg_trigger where not tgisinternal
"""
_RELATIONS: Final = f"""
    select c.oid::regclass::text, relkind, array(
        select quote_ident(attname) from pg_attribute
        where attrelid = c.oid and attnum > 0 and not attisdropped and attgenerated = '' order by attnum
    )
    from pg_class c where relkind in ('r', 'S', 'm') and relispopulated and {USER_RELATION} order by c.oid
"""
_TRIGGERS: Final = """
    select tgrelid::regclass::text, quote_ident(tgname), tgenabled = 'A'
    from pg_trigger join pg_class c on c.oid = tgrelid
    where not tgisinternal and tgenabled in ('O', 'A') and relkind = 'r' and relpersistence <> 't'
"""
_SETTINGS: Final = """
    select unnest(setconfig) from pg_db_role_setting join pg_database d on d.oid = setdatabase
    where datname = current_database() and setrole = 0
"""

_CONSTRAINT: Final = re.compile(r'((?:"[^"]*")+|\w+) on (.+)', re.DOTALL)  # as the catalog names one

_DROP_KEYWORDS: Final = {
    "composite type": "type",
    "statistics object": "statistics",
    "foreign-data wrapper": "foreign data wrapper",
}
"""The kinds of object that DROP calls by another name than the catalog does."""

_DEPENDENT_KINDS: Final = ("default value", "domain constraint", "user mapping")
"""The kinds of object that are dropped only with their parent. So are those such as "publication relation"."""


class DatabaseObject(NamedTuple):
    """A table, type or other object. A schema has no `oid`, because an empty one of the same name can replace it."""

    kind: str
    name: str
    oid: int

    def drop_statement(self) -> str:
        """Return the SQL that drops the object if it still exists, or "" if only its parent can be dropped."""
        if self.kind == "large object":
            return f"select lo_unlink({self.oid})"
        if self.kind == "table constraint":
            ((constraint, table),) = _CONSTRAINT.findall(self.name)
            return f"alter table if exists {table} drop constraint if exists {constraint} cascade"
        if self.kind in _DEPENDENT_KINDS or self.kind.startswith("publication ") or " of " in self.kind:
            return ""
        return f"drop {_DROP_KEYWORDS.get(self.kind, self.kind)} if exists {self.name} cascade"


@frozen
class Checkpoint:
    """The state of a database. The connection that takes or restores it must have an empty `search_path`.

    Attributes:
        definitions: Pairs of an object's description and a part of its definition, which reveal an ALTER.
        settings: The results of ALTER DATABASE … SET, as `name=value`.
        script: The SQL that restores the rows and sequences.
    """

    objects: frozenset[DatabaseObject]
    definitions: frozenset[tuple[str, str]]
    settings: frozenset[str]
    script: str

    @classmethod
    def take(cls, connection: Connection[Any]) -> Checkpoint:
        objects = frozenset(_list_objects(connection))
        definitions = frozenset(connection.execute(_DEFINITIONS))
        return cls(objects, definitions, _list_settings(connection), _dump_data(connection))

    def restore(self, connection: Connection[Any], variable: str) -> None:
        """Return to the checkpoint. Raises `UsageError` if one of its objects was dropped or altered."""
        objects = _list_objects(connection)
        statements = [entry.drop_statement() for entry in objects if entry not in self.objects]
        statements += [f"create schema {entry.name}" for entry in self.objects - {*objects} if entry.kind == "schema"]
        for setting in _list_settings(connection) - self.settings:
            statements.append(f"alter database {quote(connection.info.dbname)} reset {setting.partition('=')[0]}")
        if statements:
            connection.execute(";".join(statements))
        changed = {f"{entry.kind} {entry.name}" for entry in self.objects ^ {*_list_objects(connection)}}
        if self.definitions:
            changed |= {description for description, _ in self.definitions ^ {*connection.execute(_DEFINITIONS)}}
        changed |= {f"setting {setting}" for setting in self.settings and self.settings - _list_settings(connection)}
        if changed:
            example = min(changed, key=lambda description: (not description.startswith("table "), len(description)))
            raise UsageError(
                f"cannot reset {variable}: a run dropped or altered what an import had created ({example})",
                hint="create it in the `setup` function of [sim], which runs before every run, instead of at import",
            )
        if self.script:
            connection.execute(self.script)


def _list_objects(connection: Connection[Any]) -> list[DatabaseObject]:
    return [DatabaseObject(*row) for row in connection.execute(_OBJECTS)]


def _list_settings(connection: Connection[Any]) -> frozenset[str]:
    return frozenset(setting for (setting,) in connection.execute(_SETTINGS))


def _dump_data(connection: Connection[Any]) -> str:
    """Return the SQL that restores the present rows and sequences, without firing triggers."""
    tables: list[str] = []
    inserts: list[str] = []
    others: list[str] = []
    for name, kind, columns in connection.execute(_RELATIONS).fetchall():
        if kind == "S":
            query = (
                f"select format('select setval(%%L, %%s, %%L)', %s::text, last_value, is_called) from {_escape(name)}"
            )
            others.append(_fetch_value(connection.execute(query, [name])))
        elif kind == "m":
            others.append(f"refresh materialized view {name}")
        else:
            tables.append(f"only {name}")
            rows = _fetch_value(connection.execute(f"select quote_literal(array_agg((t.*)::text)) from only {name} t"))
            if rows is not None:
                listed = ", ".join(columns)
                source = f"select {listed} from unnest({rows}::{name}[])"
                inserts.append(f"insert into {name} ({listed}) overriding system value {source}")
    triggers = connection.execute(_TRIGGERS).fetchall()
    statements = ["set constraints all immediate"] if tables else []
    statements += [f"alter table {table} disable trigger {trigger}" for table, trigger, _ in triggers]
    if tables:
        # Unlike DELETE, this also restores the physical order, in which a query without ORDER BY returns rows.
        statements.append(f"truncate {', '.join(tables)}")
    if inserts:
        # Foreign keys are checked at the end of a statement, so a single one can fill tables that refer to each other.
        steps = ", ".join(f"step{number} as ({insert})" for number, insert in enumerate(inserts))
        statements.append(f"with {steps} select")
    for table, trigger, is_always in triggers:
        statements.append(f"alter table {table} enable {'always' if is_always else ''} trigger {trigger}")
    return ";".join([*statements, *others])


def _fetch_value(cursor: Cursor[Any]) -> Any:
    """Return the only value of a result. A cursor is an iterator only from psycopg 3.3."""
    ((value,),) = cursor.fetchall()
    return value


def _escape(name: str) -> str:
    """Escape a name for a query with parameters."""
    return name.replace("%", "%%")
