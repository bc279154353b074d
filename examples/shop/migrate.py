"""Create the shop's tables: `python migrate.py`."""

import os
from pathlib import Path

import psycopg


def migrate() -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute(Path(__file__).with_name("schema.sql").read_bytes())


if __name__ == "__main__":
    migrate()
