"""Drive the shop through the library of whichever Graft is installed: `python driver.py COMMAND...`.

`start` and `finish` need a worker, and `enqueue`, which comes between them, does not.
"""

import contextlib
import json
import sys
from pathlib import Path

import shop

import graft

TIMEOUT_SECONDS = 120


def start():
    for item in ("mug", "cup", "gold"):
        graft.start(shop.order, {"item": item}, id=item)
    graft.start(shop.checked, id="checked")
    graft.start(shop.parent, id="parent")
    with contextlib.suppress(graft.RunFailed):
        graft.run(shop.fragile, id="fragile")
    for item in ("a", "b"):
        graft.signal_with_start(shop.cart, "add", item, alias="cart")
    for run in map(graft.get_run, ("mug", "cup", "gold", "checked", "parent", "child")):
        state = run.state()
        while not state.get("is_waiting"):
            assert not state.is_finished, run.result()
            state = run.state(after=state.version, timeout=TIMEOUT_SECONDS)


def enqueue():
    graft.start(shop.quick, id="quick")
    with contextlib.suppress(TimeoutError):
        graft.get_run("@stock").request("take", 2, id="early", timeout=1)


def take(count, request_id):
    try:
        return graft.request_with_start(
            shop.stock, "take", count, alias="stock", request_id=request_id, timeout=TIMEOUT_SECONDS
        )
    except graft.RequestRejected:
        return "rejected"


def outcome_of(name):
    try:
        return graft.get_run(name).result(TIMEOUT_SECONDS)
    except graft.RunFailed as failure:
        return failure.error.type


def finish():
    Path("repair").write_text("repaired")
    graft.get_run("fragile").retry()
    graft.signal_with_start(shop.cart, "add", "c", alias="cart")
    waiting = ("mug", "cup", "gold", "checked", "child", "@cart")
    for name in waiting:
        graft.get_run(name).signal("go", name != "cup")
    outcomes = {name: outcome_of(name) for name in (*waiting, "parent", "fragile", "quick")}
    outcomes["@stock"] = [take(3, "too-many"), take(2, "early"), take(2, "rest")]
    outcomes["chunks"] = [item.data for item in graft.get_run("mug").stream(follow=False)]
    print(json.dumps(outcomes))


if __name__ == "__main__":
    for command in sys.argv[1:]:
        {"start": start, "enqueue": enqueue, "finish": finish}[command]()
