"""An app for steady traffic, which every Graft from 0.4.0 on can run. Its tasks record their calls in `ledger`."""

import asyncio
import logging
import os
from contextlib import contextmanager

import graft

LONG_SECONDS = 3

app = graft.App("traffic", release="v1")
logging.basicConfig(format="%(asctime)s %(message)s")
logging.getLogger("graft.app").setLevel(logging.INFO)


@contextmanager
def recorded(n, task):
    with open("ledger", "a", buffering=1) as ledger:
        ledger.write(f"{n} {task} started {os.getpid()}\n")
        yield f"{task} {n}"
        ledger.write(f"{n} {task} finished {os.getpid()}\n")


async def work(seconds, is_held):
    """Take some time. A held task also waits for the file `release`."""
    await asyncio.sleep(seconds)
    while is_held and not os.path.exists("release"):  # noqa: ASYNC110, ASYNC240 - another process writes it
        await asyncio.sleep(0.2)


@graft.task
def short(n: int) -> str:
    with recorded(n, "short") as result:
        return result


@graft.task
async def long(n: int, is_held: bool) -> str:
    with recorded(n, "long") as result:
        await work(LONG_SECONDS, is_held)
        return result


@graft.task(effect="once")
def once(n: int, is_held: bool) -> str:
    with recorded(n, "once") as result:
        asyncio.run(work(n % 3 / 2, is_held))
        return result


@app.flow
async def order(n: int, held: str) -> list[str]:
    return [await short(n), await long(n, held == "long"), await once(n, held == "once")]
