"""The call and the expiry are written in one transaction, and a repeat changes neither."""

import os

import redis

from graft import Retry, flow, task


@task(retry=Retry(3))
def count_call(client: str, call: str) -> int:
    key = f"quota:{client}"
    with redis.Redis.from_url(os.environ["REDIS_URL"]) as cache:
        transaction = cache.pipeline(transaction=True)
        transaction.sadd(key, call)
        transaction.expire(key, 3600, nx=True)
        transaction.scard(key)
        return transaction.execute()[-1]


@flow(sim={"services": {"REDIS_URL": "redis"}})
async def admit(client: str = "acme", call: str = "call-1") -> bool:
    return await count_call(client, call) <= 100
