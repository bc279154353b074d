"""An app that every Graft from 0.5.0 on can run. Its tasks append their effects to the file `ledger`."""

import json
import os
import sqlite3
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import graft

app = graft.App("mailroom", release=os.environ.get("MAILROOM_RELEASE", "r1"), outbox=lambda: sqlite3.connect("mail.db"))

# The default policy would delete the recorded runs a week after the recording.
KEEP_ALL = {}


@dataclass
class Letter:
    to: str
    postage: Decimal


class Jammed(Exception):
    pass


def record(effect):
    """Append an effect, with the path of the Graft that has caused it. Two trees can have the same version."""
    with open("ledger", "a") as ledger:
        ledger.write(json.dumps([effect, graft.__file__]) + "\n")


@app.task(queue="mail", retention=KEEP_ALL)
def send(letter: Letter, *enclosures: str, copies: int = 1) -> Letter:
    record(f"send-{letter.to}")
    return Letter(letter.to, letter.postage * copies + sum(map(len, enclosures)))


@app.task(retention=KEEP_ALL)
def frank() -> str:
    if not Path("repair").exists():
        raise Jammed("tray 2")
    record("frank")
    return "franked"


@app.task(retention=KEEP_ALL)
def deliver(number: int) -> int:
    record(f"deliver-{number}")
    return number * number


@app.task(concurrency={"key": graft.expression("params.account"), "limit": 1}, retention=KEEP_ALL)
def bill(account: str, number: int) -> int:
    record(f"bill-{number}")
    return number


@graft.task
def accept(name: str) -> str:
    record(f"accept-{name}")
    return name


@app.flow
async def parcel(name: str) -> list:
    accepted = await accept(name)
    graft.publish(is_waiting=True)
    return [accepted, await graft.signal("collect", returns=str)]


@app.flow
async def courier() -> list:
    child = await graft.astart(parcel, {"name": "child"}, id="child")
    graft.publish(is_waiting=True)
    return await child.result()


@app.flow
async def archive() -> None:
    graft.publish(is_waiting=True)
    await graft.sleep("36500d")
