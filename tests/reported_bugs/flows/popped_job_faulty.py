"""A job is popped from a Redis list before it is stored, so a crash loses it."""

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
        while email := queue.lpop("signups"):
            with psycopg.connect(os.environ["DATABASE_URL"]) as db:
                db.execute("insert into signups values (%s) on conflict do nothing", [email])


@flow(sim={"services": {"DATABASE_URL": "postgresql", "REDIS_URL": "redis"}, "setup": "popped_job_faulty:prepare"})
async def import_signups() -> None:
    await drain()
