"""Tasks that report to the probe."""

import trio

from graft import task
from tests.async_flows.sites import probe


class ShopError(Exception):
    pass


class Declined(ShopError):
    def __init__(self, card, *, codes):
        super().__init__(f"{card} was declined")
        self.card, self.codes = card, codes


@task
async def echo(value):
    probe.calls.append(value)
    await trio.lowlevel.checkpoint()
    return value


@task
async def gated(gate):
    probe.calls.append(gate)
    try:
        await probe.gates[gate].wait()
    finally:
        probe.calls.append(f"{gate} stopped")
    return gate


@task
async def decline(card, gate=""):
    probe.calls.append(f"decline {card}")
    if gate:
        await probe.gates[gate].wait()
    raise Declined(card, codes=(51, 54))


@task
async def flaky(name):
    """Fail until the gate `fixed` is open."""
    probe.calls.append(name)
    await trio.lowlevel.checkpoint()
    if not probe.gates["fixed"].is_set():
        raise ShopError(name)
    return name


@task
async def revert(value=None):
    probe.calls.append(f"undo {value}")
    await trio.lowlevel.checkpoint()


@task
async def key_of(ctx, label=""):
    probe.calls.append(ctx.idempotency_key)
    await trio.lowlevel.checkpoint()
    return ctx.idempotency_key
