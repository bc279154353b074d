"""The service's flows. Their tasks are ordinary calls in each process that enters `app`."""

import graft

app = graft.App("NAME", retention={"age": "30d"})  # Finished runs are deleted after 30 days.


@graft.task(retry=graft.Retry(3), timeout="10s")
def charge(ctx: graft.Context, cents: int) -> str:
    """Charge the customer. A task can run again after a crash, so a payment provider needs the idempotency key."""
    return send_payment(cents, ctx.idempotency_key)


def send_payment(cents: int, idempotency_key: str) -> str:
    """Return a receipt. Replace this with a call to your payment provider."""
    return f"paid {cents} cents"


# The flow function is replayed after a restart, so leave files, the network, clocks and randomness to tasks.
@app.flow
async def order(cents: int) -> str:
    """Charge for an order, and wait until it is shipped."""
    receipt = await charge(cents)
    await graft.signal("shipped", timeout="14d")
    return receipt
