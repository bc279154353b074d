"""Reserve an item, wait for its payment and ship it. A failure refunds the payment and releases the item."""

from datetime import timedelta

from shop_api import post

from graft import Context, flow, signal, task


@task(effect="idempotent")
def reserve(ctx: Context, item: str) -> None:
    post("reserve", item, ctx.idempotency_key)


@task(effect="idempotent")
def release(ctx: Context, item: str) -> None:
    post("release", item, ctx.idempotency_key)


@task(effect="idempotent")
def capture(ctx: Context, payment: str) -> None:
    post("capture", payment, ctx.idempotency_key)


@task(effect="idempotent")
def refund(ctx: Context, payment: str) -> None:
    post("refund", payment, ctx.idempotency_key)


@task(effect="idempotent")
def ship(ctx: Context, item: str) -> None:
    post("ship", item, ctx.idempotency_key)


@flow
async def checkout(item: str = "kettle", pay_within: timedelta = timedelta(days=3)) -> str:
    await reserve(item).undo(release, item)
    payment = await signal("paid", returns=str, timeout=pay_within)
    await capture(payment).undo(refund, payment)
    await ship(item)
    return f"shipped {item}, paid by {payment}"
