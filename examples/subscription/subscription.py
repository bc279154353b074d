"""Bill a customer every month, until the run is cancelled."""

from datetime import timedelta

from billing_api import Declined, post

import graft
from graft import Context, Retry, flow, sleep, task


@task(retry=Retry(5, never=[Declined]))
def charge(ctx: Context, customer: str, month: int) -> None:
    post("charge", f"{customer}/{month}", ctx.idempotency_key)


@task
def remind(ctx: Context, customer: str, month: int) -> None:
    post("remind", f"{customer}/{month}", ctx.idempotency_key)


@flow(on_error="park")
async def subscription(customer: str = "ada", month: int = 1, period: timedelta = timedelta(days=30)) -> None:
    try:
        await charge(customer, month)
    except Declined:
        await remind(customer, month)
    await sleep(period)
    graft.restart(month=month + 1)
