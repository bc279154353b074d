"""A webhook is marked as processed before its work commits, so the retry after a crash skips the work."""

import os

from sqlalchemy import create_engine, make_url, text

from graft import Retry, flow, task

engine = create_engine(make_url(os.environ["DATABASE_URL"]).set(drivername="postgresql+psycopg"))


def prepare() -> None:
    with engine.begin() as db:
        db.execute(text("create table events (id text primary key)"))
        db.execute(text("create table wallets (owner text primary key, credits int not null)"))
        db.execute(text("insert into wallets values ('ann', 5)"))


@task(retry=Retry(3))
def grant(event: str, owner: str, credits: int) -> None:
    with engine.begin() as db:
        marker = db.execute(text("insert into events values (:id) on conflict do nothing returning id"), {"id": event})
        if marker.first() is None:
            return
    with engine.begin() as db:
        db.execute(
            text("update wallets set credits = credits + :credits where owner = :owner"),
            {"credits": credits, "owner": owner},
        )


@flow(sim={"services": {"DATABASE_URL": "postgresql"}, "setup": "webhook_marker_faulty:prepare"})
async def checkout_completed(event: str = "evt_1", owner: str = "ann", credits: int = 50) -> None:
    await grant(event, owner, credits)
