"""A backfill pages with OFFSET through the rows that it has not filled yet, so it skips some of them."""

import os

import psycopg

from graft import Retry, flow, task


def prepare() -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("create table users (id int primary key, email text not null, domain text)")
        db.execute("insert into users select n, 'user' || n || '@example.com' from generate_series(1, 6) n")


@task(retry=Retry(3))
def fill_domains() -> None:
    offset = 0
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        while True:
            query = "select id, email from users where domain is null order by id limit 2 offset %s"
            rows = db.execute(query, [offset]).fetchall()
            if not rows:
                return
            for user, email in rows:
                db.execute("update users set domain = %s where id = %s", [email.partition("@")[2], user])
            db.commit()
            offset += len(rows)


@flow(sim={"services": {"DATABASE_URL": "postgresql"}, "setup": "offset_backfill_faulty:prepare"})
async def backfill() -> None:
    await fill_domains()
