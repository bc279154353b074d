"""The restart carries the cursor, and copying a page again changes nothing."""

import os

import psycopg

import graft
from graft import Retry, flow, task


def prepare() -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("create table documents as select n as id from generate_series(1, 5) n")
        db.execute("create table indexed (id int primary key)")


@task(retry=Retry(3))
def copy_page(cursor: int) -> int | None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        rows = db.execute("select id from documents where id > %s order by id limit 2", [cursor]).fetchall()
        for row in rows:
            db.execute("insert into indexed values (%s) on conflict do nothing", row)
    return rows[-1][0] if rows else None


@flow(sim={"services": {"DATABASE_URL": "postgresql"}, "setup": "dropped_cursor_corrected:prepare"})
async def sync(cursor: int = 0) -> None:
    for _ in range(2):
        following = await copy_page(cursor)
        if following is None:
            return
        cursor = following
    graft.restart(cursor=cursor)
