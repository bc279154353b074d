"""Drive the mailroom through the library of whichever Graft is installed: `python driver.py COMMAND...`.

`start` and `finish` need a worker. `enqueue`, which comes between them, does not.
"""

import contextlib
import json
import os
import sqlite3
import sys
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

from mailroom import Letter, archive, bill, courier, deliver, frank, parcel, send

import graft

TIMEOUT_SECONDS = 120
DELIVERIES = 150  # This is more than one window, so the backlog returns to memory in several rounds.
BILLS = 8
NEXT_CENTURY = datetime(2100, 1, 1, tzinfo=UTC)


def letter(to):
    return Letter(to, Decimal("0.85"))


def start():
    send.using(id="sent").enqueue(letter("sent")).result(TIMEOUT_SECONDS)
    with contextlib.suppress(graft.RunFailed):
        frank.using(id="jammed").enqueue().result(TIMEOUT_SECONDS)
    parcel.using(alias="box").enqueue("box")
    courier.using(id="courier").enqueue()
    archive.using(id="archive").enqueue()
    for run in map(graft.get_run, ("@box", "courier", "child", "archive")):
        state = run.state()
        while not state.get("is_waiting"):
            assert not state.is_finished, run.result()
            state = run.state(after=state.version, timeout=TIMEOUT_SECONDS)


def enqueue():
    for number in range(DELIVERIES):
        deliver.using(id=f"deliver-{number}", tenant=f"tenant-{number % 3}", priority=number % 2).enqueue(number)
    for number in range(BILLS):
        bill.using(id=f"bill-{number}").enqueue("ada", number)
    send.using(id="queued").enqueue(letter("queued"), "map", "key", copies=2)
    send.using(id="distant", delay=NEXT_CENTURY).enqueue(letter("distant"))
    write_outbox()
    # This comes last, so that it is still delayed when a recording ends. It is overdue when a test opens that.
    send.using(id="overdue", delay=os.environ.get("MAILROOM_DELAY", "100ms")).enqueue(letter("overdue"))


def write_outbox():
    with contextlib.closing(sqlite3.connect("mail.db")) as db:
        with db:
            send.using(connection=db, id="row", priority=7, tenant="acme").enqueue(letter("row"), "map", copies=3)
            send.using(connection=db, id="large-row").enqueue(letter("large-row"), "x" * 300_000)
            send.using(connection=db, id="distant-row", delay=NEXT_CENTURY).enqueue(letter("distant-row"))
            parcel.using(connection=db, alias="crate").enqueue("crate")
            parcel.using(connection=db, alias="box").enqueue("box")  # This joins the run that has the alias.
        send.using(connection=db, id="rolled-back").enqueue(letter("rolled-back"))
        db.rollback()


def result_of(name):
    result = graft.get_run(name).result(TIMEOUT_SECONDS)
    return repr(result) if isinstance(result, Letter) else result


def finish():
    """Finish all runs but `archive`, and print their results. The outbox must have been relayed."""
    outcomes = {}
    jammed = graft.get_run("jammed")
    try:
        jammed.result(TIMEOUT_SECONDS)
    except graft.RunFailed as failure:
        outcomes["cause"] = repr(failure.__cause__)
    Path("repair").touch()
    jammed.retry()

    for name in ("@box", "@crate", "child"):
        graft.get_run(name).signal("collect", f"for {name}")

    # Cancelling and retrying a delayed run starts it at once.
    for run in map(graft.get_run, ("distant", "distant-row")):
        run.cancel()
        with contextlib.suppress(graft.RunCancelled):
            run.result(TIMEOUT_SECONDS)
        run.retry()

    letters = ("sent", "queued", "overdue", "distant", "row", "large-row", "distant-row")
    outcomes |= {name: result_of(name) for name in (*letters, "jammed", "@box", "@crate", "courier")}
    outcomes["deliveries"] = [result_of(f"deliver-{number}") for number in range(DELIVERIES)]
    outcomes["bills"] = [result_of(f"bill-{number}") for number in range(BILLS)]
    print(json.dumps(outcomes))


if __name__ == "__main__":
    for command in sys.argv[1:]:
        {"start": start, "enqueue": enqueue, "finish": finish}[command]()
