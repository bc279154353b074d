"""Only the write that creates a quota key sets its expiry, so a crash in between leaves a key that never expires."""

import os

import redis

from graft import Retry, flow, task


@task(retry=Retry(3))
def count_call(client: str, call: str) -> int:
    key = f"quota:{client}"
    with redis.Redis.from_url(os.environ["REDIS_URL"]) as cache:
        is_new = cache.sadd(key, call)
        used = cache.scard(key)
        if is_new and used == 1:
            cache.expire(key, 3600)
        return used


@flow(sim={"services": {"REDIS_URL": "redis"}})
async def admit(client: str = "acme", call: str = "call-1") -> bool:
    return await count_call(client, call) <= 100
