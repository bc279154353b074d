"""The row is locked from the read to the commit, and merging a change again has no effect."""

import json
import os

import asyncpg
import psycopg

from graft import Retry, flow, task


def prepare() -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("create table profiles (owner text primary key, settings jsonb not null)")
        db.execute("insert into profiles values ('ann', '{}')")


@task(retry=Retry(3))
async def merge(change: dict[str, str], owner: str) -> None:
    db = await asyncpg.connect(os.environ["DATABASE_URL"])
    try:
        async with db.transaction():
            stored = await db.fetchval("select settings from profiles where owner = $1 for update", owner)
            settings = json.loads(stored) | change
            await db.execute("update profiles set settings = $1 where owner = $2", json.dumps(settings), owner)
    finally:
        await db.close()


@flow(sim={"services": {"DATABASE_URL": "postgresql"}, "setup": "merged_settings_corrected:prepare"})
async def save_settings(owner: str = "ann") -> None:
    await merge.map([{"theme": "dark"}, {"language": "fr"}], owner)
