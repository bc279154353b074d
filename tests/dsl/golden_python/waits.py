"""Async flows, and `await` in the other kind."""

import asyncio
import time
from time import sleep

from graft import flow, shell


@flow
async def waits(id: str):
    if await shell("true") is None:
        await shell("date", env={"NOW": time.time()})
    sleep(1)


async def helper():
    return await shell("true")


@flow
def awaits_in_a_helper():
    return asyncio.run(helper())
