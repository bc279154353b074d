"""The rollback starts as soon as one branch fails, so the other branch can create its resource after the rollback."""

import asyncio
import os

import psycopg

import graft
from graft import Retry, flow, task


def prepare() -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("create table resources (tenant text, kind text, primary key (tenant, kind))")


@task(retry=Retry(3))
def create(tenant: str, kind: str) -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("insert into resources values (%s, %s) on conflict do nothing", [tenant, kind])


@task(retry=Retry(10))
def remove_all(tenant: str) -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("delete from resources where tenant = %s", [tenant])


async def create_storage(tenant: str) -> None:
    await create(tenant, "volume")
    await create(tenant, "backup")


@flow(sim={"services": {"DATABASE_URL": "postgresql"}, "setup": "early_rollback_faulty:prepare"})
async def provision(tenant: str = "acme") -> None:
    try:
        await asyncio.gather(create(tenant, "address"), create_storage(tenant))
    except BaseException:
        with graft.CancelScope(shield=True):
            await remove_all(tenant)
        raise
