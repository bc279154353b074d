"""A booking is noted for compensation only after its step returns, so one that commits and then fails stays."""

import os

import psycopg

import graft
from graft import Retry, flow, task


def prepare() -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("create table bookings (trip text, kind text, primary key (trip, kind))")


@task(retry=Retry(3), timeout="30s")
def book(trip: str, kind: str) -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("insert into bookings values (%s, %s) on conflict do nothing", [trip, kind])


@task(retry=Retry(10))
def cancel_bookings(trip: str, kinds: list[str]) -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("delete from bookings where trip = %s and kind = any(%s)", [trip, kinds])


@flow(sim={"services": {"DATABASE_URL": "postgresql"}, "setup": "late_compensation_faulty:prepare"})
async def book_trip(trip: str = "trip-1") -> None:
    kinds = []
    try:
        for kind in ["flight", "hotel"]:
            await book(trip, kind)
            kinds.append(kind)
    except BaseException:
        with graft.CancelScope(shield=True):
            await cancel_bookings(trip, kinds)
        raise
