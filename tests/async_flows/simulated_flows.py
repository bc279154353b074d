"""Async flows for `graft sim`. A comment marks the line that a finding must name."""

# ruff: noqa: DTZ001, DTZ005

import asyncio
import logging
import random
import time
import uuid
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from time import monotonic

import pydantic

import graft
from graft import approval, flow, http, shell, signal, sleep, task

SEEN = set()
COUNTER = 0


class Declined(Exception):
    def __init__(self, card: str, *, code: int):
        super().__init__(card)
        self.code = code


@dataclass
class Hold:
    price: Decimal
    until: datetime


@dataclass
class Ticket:
    id: uuid.UUID = field(default_factory=uuid.uuid4)


class Request(pydantic.BaseModel):
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)


@task
def note(text) -> None:
    pass


@task
def quote(vendor: str) -> int:
    return len(vendor)


@task
def is_ready() -> bool:
    return True


@task(effect="idempotent")
def reserve() -> Hold:
    return Hold(Decimal("1.10"), datetime(2030, 1, 1))


@task
def release(hold=None) -> None:
    pass


@task
def was_charged() -> bool:
    return False


@task(effect="once")
def charge(card: str, amount: Decimal) -> str:
    if card == "bad":
        raise Declined(card, code=51)
    return "ch_1"


# Flows with bugs


@flow
async def passes_now():
    await note(datetime.now())  # passes_now


@flow
async def branches_on_now():
    started = time.time()
    await note("a")
    if datetime.now().hour < 12:  # branches_on_now
        await note("morning")
    logging.warning("took %s", time.time() - started)


@flow
async def measures_time():
    started = monotonic()  # measures_time
    await sleep("1h")
    await note("late" if monotonic() - started > 60 else "early")


@flow
async def branches_on_random():
    if random.random() < 0.1:  # branches_on_random
        await note("sampled")
    await note("done")


@flow
async def passes_uuid():
    await note(Ticket())  # passes_uuid


@flow
async def returns_uuid():
    order = uuid.uuid4()  # returns_uuid
    await note("a")
    return order


@flow
async def on_a_rare_branch():
    if not await is_ready():
        await note(random.choice("abcdefgh"))  # on_a_rare_branch


@flow
async def iterates_a_set():
    for vendor in {"north", "south"}:
        await quote(vendor)  # iterates_a_set


@flow
async def fills_a_global():
    if "a" not in SEEN:
        SEEN.add("a")
        await note("a")  # fills_a_global


@flow
async def counts_in_a_global():
    global COUNTER
    COUNTER += 1
    await note(COUNTER)  # counts_in_a_global


@flow
async def forgets_to_await():
    note("a")  # forgets_to_await
    await note("b")


@flow
async def parent_of_a_bug():
    await passes_now()


@flow(sim={"invariant": [{"at_end": "run.status != 'succeeded' or count('charge') == 1"}]})
async def ships_unpaid():
    with graft.move_on_after("1h"):
        await quote("a")  # ships_unpaid
        await charge("visa", Decimal(1))
    await note("ship")


@flow(sim={"invariant": [{"always": "order('reserve', 'charge')"}]})
async def charges_too_early():
    async def pay():
        for vendor in "abc":
            await quote(vendor)
        await charge("visa", Decimal(1))

    await asyncio.gather(reserve(), pay())  # charges_too_early


@flow
async def posts_twice():
    await http("https://example.invalid/a", retry=graft.Retry(3))
    await http("https://example.invalid/a", method="POST", retry=graft.Retry(3))  # posts_twice


@flow(sim={"invariant": [{"always": "count('chrage') <= 1"}]})
async def misspells_a_step():
    await charge("visa", Decimal(1))


@flow(sim={"mock": {"charge": {"model": "payments"}}, "invariant": [{"always": "len(world.payments.charges) <= 1"}]})
async def retries_a_charge():
    for _ in range(2):
        with suppress(RuntimeError):
            await charge("visa", Decimal(1))
            return await note("paid")


# Correct flows


@flow
def dag(vendor: str):
    return quote(vendor)


@flow
async def child(vendor: str):
    return {1: await quote(vendor)}


CHECKOUT = {
    "mock": {"charge": {"fails": {"python.Declined": 0.3}, "may_stay": True}},
    "invariant": [
        {"at_end": "run.status == 'succeeded' or count('reserve.undo') >= count('reserve')"},
        {"sometimes": "count('declined') > 0"},
    ],
}


@flow(sim=CHECKOUT)
async def checkout(request: Request):
    print("started at", datetime.now(), random.random())
    offers = {}

    async def ask(vendor):
        offers[vendor] = await quote(vendor)

    with graft.move_on_after("30s"):
        async with graft.open_nursery() as nursery:
            for vendor in {"north", "south", "west"}:
                nursery.start_soon(ask, vendor)
    hold = await reserve().undo(release)
    await note((request.id, graft.uuid4(), graft.now(), hold.until.year, sorted(offers), set(offers)))
    await asyncio.gather(child("a"), dag("b"), shell("true"), approval("Go?"))
    try:
        with graft.fail_after("3d"):
            while True:
                try:
                    return await charge(await signal("card"), hold.price * Decimal("1.2"), check=was_charged)
                except Declined as error:
                    await note(error.code, name="declined")
    finally:
        await note("closed")


@flow
async def subscription(month: int = 1):
    await reserve().undo(release)
    await charge("visa", Decimal(month))
    await sleep("30d")
    graft.restart(month=month + 1)


@flow
async def inbox():
    while (message := await signal("message")) != "stop":
        await note(message)


@flow
async def polls():
    while not await is_ready():  # noqa: ASYNC110
        await asyncio.sleep(60)
    return await signal("go")


@flow
def dag_with_an_async_flow():
    return note(child("a"))


REAL = {
    "mock": {name: {"real": True} for name in ("reserve", "charge")},
    "invariant": [{"at_end": "default(outputs.result, 51) == 51"}],
}


@flow(sim=REAL)
async def with_real_tasks():
    hold = await reserve()
    assert hold.price == Decimal("1.10")
    try:
        await charge("bad", hold.price)
    except Declined as error:
        return error.code
