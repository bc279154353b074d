"""Flows for the tests of cancellation and late errors."""

from pathlib import Path

import graft
from graft import flow, signal, sleep, task

RELEASED = "count('reserve') == 0 or attempts('release') > 0"
CHECKED = {"invariant": [{"at_end": RELEASED}]}


@task(effect="idempotent")
def reserve() -> None:
    Path("seat").touch()


@task(effect="idempotent")
def release() -> None:
    Path("seat").unlink(missing_ok=True)


@task(effect="pure")
def quote() -> int:
    return 1


@flow(sim=CHECKED)
async def reserves_outside() -> None:
    await reserve()
    try:
        await quote()
    finally:
        with graft.CancelScope(shield=True):
            await release()


@flow(sim=CHECKED)
async def reserves_inside() -> None:
    try:
        await reserve()
        await sleep("1h")
    finally:
        with graft.CancelScope(shield=True):
            await release()


@flow(sim=CHECKED | {"mock": {"reserve": {"fails": {"late_error": 0}}}})
async def reserves_atomically() -> None:
    await reserve()
    await release()


UNDONE = {"invariant": [{"at_end": "run.status == 'succeeded' or count('reserve') <= count('reserve.undo')"}]}


@flow(sim=UNDONE)
async def undoes() -> None:
    await reserve().undo(release)
    await quote()


@flow(sim=UNDONE)
async def undoes_after_a_timeout() -> None:
    await reserve.using(timeout="1m")().undo(release)


@flow
async def retries() -> None:
    await reserve.using(retry=graft.Retry(3))()


ASSUMED = [{"at_end": "run.status == 'failed' or 1 / count('quote') == 1"}, {"sometimes": "run.status == 'cancelled'"}]


@flow(sim={"invariant": ASSUMED})
async def assumes_an_end() -> int:
    await sleep("1h")
    return await quote()


@flow
async def desk() -> None:
    request = await anext(graft.requests("book", int))
    await reserve()
    await request.reply(request.data)


@flow
async def awaits_everything() -> None:
    await quote()
    await sleep("1h")
    await signal("go")
    other = await graft.astart(desk)
    await other.request("book", 1)
