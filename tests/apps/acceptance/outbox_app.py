"""The app of `test_outbox_crashes`. Its `call` makes transactions until the test's are used up."""

import os
import random
from functools import partial

import psycopg

import graft
from tests.support.waiting import pause_sync

connect = partial(psycopg.connect, os.environ.get("ORDERS_DSN", ""))
app = graft.App("orders", outbox=connect)


@app.task
def ship(n: int) -> int:
    return n


def call(total):
    with connect(autocommit=True) as db:
        while True:
            with db.transaction():
                [n] = db.execute("SELECT nextval('numbers')").fetchone()
                if n > total:
                    return
                rng = random.Random(n)
                db.execute("INSERT INTO orders VALUES (%s)", [n])
                name = rng.choice([{}, {"id": f"order-{n}"}, {"alias": f"order-{n}"}])
                ship.using(connection=db, **name).enqueue(n)
                pause_sync(rng.uniform(0, 0.15))  # Transactions overlap, and most kills interrupt one.
                if rng.random() < 0.3:
                    raise psycopg.Rollback
