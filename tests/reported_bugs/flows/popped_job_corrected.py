"""A job leaves the list only after it is stored, and storing it again changes nothing."""

import os

import psycopg
import redis

from graft import Retry, flow, task


def prepare() -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("create table signups (email text primary key)")
    with redis.Redis.from_url(os.environ["REDIS_URL"]) as queue:
        queue.rpush("signups", "ann@example.com", "bob@example.com")


@task(retry=Retry(3))
def drain() -> None:
    with redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True) as queue:
        while email := queue.lindex("signups", 0):
            with psycopg.connect(os.environ["DATABASE_URL"]) as db:
                db.execute("insert into signups values (%s) on conflict do nothing", [email])
            queue.lrem("signups", 1, email)


@flow(sim={"services": {"DATABASE_URL": "postgresql", "REDIS_URL": "redis"}, "setup": "popped_job_corrected:prepare"})
async def import_signups() -> None:
    await drain()
