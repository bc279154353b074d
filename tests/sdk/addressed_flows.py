"""Flows for the tests of aliases and of types at the caller. A fixture may turn them into the flows of an app."""

import enum
from contextlib import suppress
from dataclasses import dataclass
from datetime import date

import graft
from graft import signal, task

flow = graft.flow


@task
def key(ctx) -> str:
    return ctx.idempotency_key


@flow
async def heartbeat() -> str:
    return await key()


@flow
async def deploy(machine: str, version: int = 1) -> list:
    return [version, await signal("go")]


@flow
async def collect(size: int, is_held: bool = False) -> list[int]:
    """Receive `size` items or a negative one, and then those that have been accepted meanwhile."""
    items = [await signal("item")]
    while len(items) < size and items[-1] >= 0:
        items.append(await signal("item"))
    await graft.close_signal("item")
    if is_held:
        graft.publish(is_closed=True)
        await signal("go")
    with suppress(TimeoutError):
        while True:
            items.append(await signal("item", timeout=0))
    return items


@flow
async def double(is_held: bool = False) -> None:
    """Answer one request, and leave the others to the next run."""
    request = await anext(graft.requests("double", int))
    if is_held:
        await signal("go")
    await request.reply(request.data * 2)


class Language(enum.Enum):
    FRENCH = "fr"


@dataclass
class Booking:
    language: Language
    day: date


class SoldOut(LookupError):
    def __init__(self, *, booking: Booking) -> None:
        super().__init__(f"sold out on {booking.day}")
        self.booking = booking


@task
def book(booking: Booking) -> None:
    raise SoldOut(booking=booking)


@flow
async def desk() -> None:
    graft.publish(language=Language.FRENCH, day=date(2026, 3, 2), requests=0)
    async for request in graft.requests("echo"):
        await request.reply(request.data)
        if request.data == "close":
            try:
                await book(Booking(Language.FRENCH, date(2026, 3, 2)))
            except SoldOut as error:
                raise SoldOut(booking=error.booking) from error


@flow
async def uncaught() -> None:
    await book(Booking(Language.FRENCH, date(2026, 3, 3)))
