"""The surroundings of the shop's tasks in `graft sim --real`."""

import os
from pathlib import Path

import httpx2
import psycopg
from flows import clients
from payments import Payments


def set_up() -> None:
    clients.payments = Payments(httpx2.AsyncClient(base_url="http://payments.test", timeout=20))
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute(Path(__file__).with_name("schema.sql").read_bytes())
