"""A record of what the service has really done, independent of Graft, and the points at which a test can hold it."""

import asyncio
import json
import os
import time
from pathlib import Path

DIRECTORY = Path(os.environ["SHOP_LEDGER"])
POLL_SECONDS = 0.05


def write(kind, **fields):
    """Append an entry in one system call, so that neither another writer nor SIGKILL can tear it."""
    entry = {"kind": kind, "at": time.time() * 1000, "pid": os.getpid(), **fields}
    with open(DIRECTORY / "entries", "ab", buffering=0) as file:
        file.write(json.dumps(entry).encode() + b"\n")


def pay(run, cents):
    """Make a payment. Like a service without idempotency keys, this would accept a second one."""
    write("payment", run=run, cents=cents)


def is_paid(run):
    return f'"run": "{run}", "cents"' in (DIRECTORY / "entries").read_text()


def _pauses(run, point):
    marker = DIRECTORY / f"{run}.{point}"
    if marker.exists():
        write("held", run=run)
    while marker.exists():
        yield POLL_SECONDS


def hold(run, point):
    """Block for as long as the test holds a run at this point."""
    for seconds in _pauses(run, point):
        time.sleep(seconds)


async def ahold(run, point):
    for seconds in _pauses(run, point):
        await asyncio.sleep(seconds)
