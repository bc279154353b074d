"""A simulation's PostgreSQL database is reset in place, and read like a SQLite file."""

import tempfile
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from graft.errors import UsageError
from graft.sim.services.servers import open_database, provide_servers

pytestmark = pytest.mark.slow

EVERYTHING = """
    create extension citext;
    create schema "odd schema";
    create type mood as enum ('ok', 'sad');
    create type pair as (a int, b mood);
    create type span as range (subtype = float8);
    create domain positive as int check (value > 0);
    create sequence tickets;
    create collation plain (locale = 'C');
    create table "odd schema"."100% ""odd"" on it" (id serial primary key, name citext unique, mood mood default 'ok');
    create table events (day date primary key, amount positive) partition by range (day);
    create table events_2027 partition of events for values from ('2027-01-01') to ('2028-01-01');
    create index on events (amount);
    create statistics correlated on day, amount from events;
    create view recent as select * from events;
    create materialized view totals as select sum(amount) from events;
    create function touch() returns trigger language plpgsql as 'begin return new; end';
    create function code(mood) returns int language sql as 'select 1';
    create cast (mood as int) with function code;
    create procedure nothing() language sql as '';
    create aggregate total(int) (sfunc = int4pl, stype = int);
    create trigger touched before insert on events for each row execute function touch();
    create policy everyone on events using (true);
    create publication changes for table events;
    create text search configuration words (copy = english);
    alter default privileges in schema public grant select on tables to public;
    select lo_create(7);
    insert into events values ('2027-01-15', nextval('tickets'));
"""
IMPORTED = """
    create table teams (id int generated always as identity primary key, name text, boss int);
    create table people (id serial primary key, team int references teams, n int generated always as (id * 2) stored);
    alter table teams add foreign key (boss) references people deferrable initially deferred;
    create table "audit %" (note text);
    create function audit() returns trigger language plpgsql
        as $$ begin insert into public."audit %" values (tg_op); return null; end $$;
    create trigger audited after insert or truncate on teams execute function audit();
    insert into teams (name, boss) values (E'it''s "100%" \\\\ {a,b}', 1), (null, null);
    insert into people (team) values (1);
"""


@pytest.fixture(scope="module")
def server(postgresql):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("GRAFT_SIM_POSTGRESQL", f"postgresql://graft@/postgres?host={postgresql}")
        with provide_servers((("DB", "postgresql"),), Path(tempfile.gettempdir(), "root")):
            yield postgresql


@pytest.fixture
def database(server):
    with closing(open_database("DB", "postgresql")) as database:
        yield database


@pytest.fixture
def client(server, database):
    with psycopg.connect(host=server, user="graft", dbname=database.name, autocommit=True) as connection:
        yield connection


def compared(database):
    return {name: contents.items for name, contents in database.snapshot().items()}


def test_a_reset_drops_every_kind_of_object(database, client):
    for _ in range(2):
        client.execute(EVERYTHING)
        client.execute(f"alter database {database.name} set work_mem = '1MB'")
        assert {name: table.rows for name, table in database.tables().items()} == {
            "DB:events": [["2027-01-15", 1]],
            'DB:odd schema.100% "odd" on it': [],
            "DB:totals": [[None]],
        }
        database.reset()
        assert database.tables() == {}
        assert client.execute("select count(*) from pg_db_role_setting").fetchone() == (0,)
    for script in ("drop schema public cascade", "drop schema public; create schema public; create table t ()"):
        client.execute(script)
        database.reset()
    client.execute("create table t (); create temporary table scratch (id serial)")
    assert list(database.tables()) == ["DB:t"]
    database.reset()


def test_a_reset_restores_what_imports_have_written(database, client):
    client.execute(IMPORTED)
    database.mark()
    before = database.tables()
    for _ in range(2):
        client.execute("""
            create table badges (id int primary key);
            create unique index one_name on teams (name);
            alter table people add constraint small check (id < 9);
            update teams set name = 'other' where id = 1;
            delete from teams where id = 2;
        """)
        assert client.execute("insert into teams default values returning id").fetchone() == (3,)
        assert len(database.tables()["DB:audit %"].rows) == 2
        database.reset()
        assert database.tables() == before


def test_a_change_to_an_imported_definition_is_reported(database, client):
    for change, culprit in [
        ("drop table t; create table t (a int)", "table public.t"),
        ("alter table t add b int", "table public.t"),
        ("alter type e add value 'b'", "type public.e"),
    ]:
        client.execute("drop schema public cascade; create schema public")
        client.execute("create table t (a int); create type e as enum ('a')")
        database.mark()
        client.execute(change)
        with pytest.raises(UsageError, match=rf"cannot reset DB: .* an import had created \({culprit}\)"):
            database.reset()


def test_generated_values_and_the_order_of_rows_are_not_compared(database, client):
    def write(names, skipped):
        client.execute("""
            create table users (id uuid primary key default gen_random_uuid(), name text, at timestamptz default now());
            create table orders (id serial primary key, buyer uuid references users, price numeric);
            create table lines (id int generated always as identity, "order" int references orders);
        """)
        database.advance_sequences({"public.orders_id_seq": skipped, "public.lines_id_seq": skipped, "gone": 1})
        for name in names:
            client.execute("insert into users (name) values (%s)", [name])
        client.execute("insert into orders (buyer, price) select id, 1.5 from users where name = %s", [max(names)])
        assert database.read_sequences() == {"public.orders_id_seq": skipped + 1, "public.lines_id_seq": skipped}
        client.execute('insert into lines ("order") select id from orders')
        state = compared(database)
        database.reset()
        return state

    assert write("ab", 1) == write("ba", 7) != write("ac", 1)


def test_only_committed_rows_are_read_even_from_a_locked_table(database, client):
    client.execute("create table t as select 1 as a")
    with client.transaction(force_rollback=True):
        client.execute("truncate t")
        with pytest.raises(UsageError, match="cannot read DB:t: an open transaction has locked it"):
            database.tables()
    for statement in ("insert into t values (2)", "truncate t"):
        with client.transaction(force_rollback=True):
            client.execute(statement)
            assert database.tables()["DB:t"].records() == [{"a": 1}]
