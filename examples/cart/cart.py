"""A shopping cart that lives as one run. It handles one change at a time, so it needs no lock and no table."""

from dataclasses import dataclass
from typing import Literal

import graft
from graft import flow, task

PRICES = {"kettle": 3490, "mug": 799}
CHANGES_PER_HISTORY = 1000


@dataclass
class Change:
    action: Literal["add", "remove", "checkout"]
    item: str = ""


@task(effect="once")
def place_order(items: dict[str, int]) -> int:
    print("ordering", items)
    return sum(PRICES[item] * count for item, count in items.items())


@flow(on_error="park", sim={"params": {"items": {"mug": 1}}, "mock": {"change": {"returns": {"action": "checkout"}}}})
async def cart(items: dict[str, int] | None = None) -> int:
    items, changes = items or {}, graft.requests("change", Change)
    for _ in range(CHANGES_PER_HISTORY):
        request = await anext(changes)
        action, item = request.data.action, request.data.item
        if action == "checkout" and items:
            cents = await place_order(items)
            await request.reply(cents)
            return cents
        if item not in (PRICES if action == "add" else items):
            await request.reject(f"cannot {action} {item or 'an empty cart'}")
            continue
        items[item] = items.get(item, 0) + (1 if action == "add" else -1)
        items = {name: count for name, count in items.items() if count}
        graft.publish(items=items)
        await request.reply(items)
    graft.restart(items=items)


if __name__ == "__main__":
    run = graft.start(cart)
    for change in (Change("add", "mug"), Change("add", "kettle"), Change("remove", "mug")):
        print(run.request("change", change))
    print(run.state())
    print(run.request("change", Change("checkout")))
