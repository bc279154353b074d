"""A request handler picks a free node and marks it as taken only after an await, so two jobs get the same node."""

import os

import psycopg

import graft
from graft import Retry, flow, task


def prepare() -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("create table assignments (pool text, ticket int, job text, node text, primary key (pool, ticket))")


@task(retry=Retry(3))
def assign(pool: str, ticket: int, job: str, node: str) -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("insert into assignments values (%s, %s, %s, %s) on conflict do nothing", [pool, ticket, job, node])


@task(retry=Retry(10))
def release_all(pool: str) -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("delete from assignments where pool = %s", [pool])


@flow(sim={"services": {"DATABASE_URL": "postgresql"}, "setup": "interleaved_handlers_faulty:prepare"})
async def allocate(pool: str = "gpu") -> None:
    free = {"node-1", "node-2"}

    async def handle(ticket: int, request) -> None:
        node = min(free)
        await assign(pool, ticket, request.data, node)
        free.discard(node)
        await request.reply(node)

    requests = graft.requests("job", str)
    try:
        async with graft.open_nursery() as nursery:
            for ticket in range(2):
                nursery.start_soon(handle, ticket, await anext(requests))
    except BaseException:
        with graft.CancelScope(shield=True):
            await release_all(pool)
        raise
