"""A flow that fills a user's cart and checks it out."""

from cart import Change, cart

import graft
from graft import flow


@flow(sim={"params": {"user": "ada", "items": ["mug", "anvil"]}})
async def reorder(user: str, items: list[str]) -> int:
    """Buy those of the items that are still for sale, with whatever is in the cart, and return the price in cents."""
    run = await graft.astart(cart, alias=f"cart-{user}")
    for item in items:
        try:
            await run.request("change", Change("add", item))
        except graft.RequestRejected:
            print("no longer for sale:", item)
    return await run.request("change", Change("checkout"), returns=int)
