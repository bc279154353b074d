"""The tasks of `double-load`."""

import sqlite3
from contextlib import closing

SCHEMA = "create table if not exists sales(day text, cents integer)"


def append(day: str, amounts: list[int]) -> None:
    with closing(sqlite3.connect("warehouse.db")) as db, db:
        db.execute(SCHEMA)
        db.executemany("insert into sales values (?, ?)", [(day, cents) for cents in amounts])


def replace(day: str, amounts: list[int]) -> None:
    with closing(sqlite3.connect("warehouse.db")) as db, db:
        db.execute(SCHEMA)
        db.execute("delete from sales where day = ?", [day])
        db.executemany("insert into sales values (?, ?)", [(day, cents) for cents in amounts])
