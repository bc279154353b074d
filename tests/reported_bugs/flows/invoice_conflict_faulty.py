"""An invoice and its payment are inserted in separate commits, so every retry fails on the invoice's unique key."""

import os

import psycopg

from graft import Retry, flow, task


def prepare() -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("create table invoices (id text primary key, cents int not null)")
        db.execute("create table payments (charge text primary key, invoice text references invoices)")


@task(retry=Retry(3))
def record(invoice: str, charge: str, cents: int) -> None:
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db:
        db.execute("insert into invoices values (%s, %s)", [invoice, cents])
        db.execute("insert into payments values (%s, %s)", [charge, invoice])


@flow(sim={"services": {"DATABASE_URL": "postgresql"}, "setup": "invoice_conflict_faulty:prepare"})
async def invoice_paid(invoice: str = "in_1", charge: str = "ch_1", cents: int = 4900) -> None:
    await record(invoice, charge, cents)
