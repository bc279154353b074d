"""The app whose workers the tests of attachment start. `world` is what its tasks see and change."""

import hashlib
import logging
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
import trio

import graft
from graft import Context, task

app = graft.App("depot", release="r1")
world = SimpleNamespace()


@pytest.fixture(autouse=True)
def fresh_world():
    vars(world).update(steps=[], events=[], go=trio.Event(), may_return=trio.Event())


def named(name):
    """Return the `around_step` of a worker that records its steps under a name."""

    @contextmanager
    def record(ctx):
        world.steps.append((name, ctx.step))
        yield

    return (record,)


@task
async def hold(ctx: Context) -> int:
    world.events.append("started")
    try:
        await world.go.wait()
    except trio.Cancelled:
        world.events.append("cancelled")
        raise
    return ctx.attempt


@app.flow
async def held() -> int:
    return await hold()


@task
async def double(x: int) -> int:
    return 2 * x


@app.flow
async def chain(length: int = 3) -> int:
    world.events.append("flow began")
    x = 1
    for _ in range(length):
        x = await double(x)
    return x


async def was_paid():
    world.events.append("checked")
    return "paid" if "paid" in world.events else False


@task(effect="once", check=was_paid, check_delay=0)
async def pay() -> str:
    """Ignore cancellation, as a thread does. A blocked thread would slow down `steady_clock`."""
    world.events.append("paying")
    is_first = world.events.count("paying") == 1
    with trio.CancelScope(shield=True):
        await world.may_return.wait()
    world.events.append("declined" if is_first else "paid")
    if is_first:
        await trio.lowlevel.checkpoint()  # If it was cancelled, it ends without a result.
    return "declined" if is_first else "paid"


@app.flow
async def payment() -> str:
    return await pay()


@task
def produce(size: int) -> str:
    return "ab" * (size // 2)


@task
def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


@app.flow
async def large(size: int) -> list:
    text = await produce(size)
    await graft.signal("continue")
    return [len(text), await digest(text)]


@task(cache={"ttl": "1h", "key": ["inputs"]})
def produce_once(size: int) -> str:
    world.events.append("produced")
    return "c" * size


@app.flow
async def cached(size: int) -> int:
    return len(await produce_once(size))


@task
def write_report(ctx: Context):
    file = ctx.scratch / "report.txt"
    file.write_text("42 parcels")
    world.events.append(ctx.scratch)
    return ctx.keep(file)


@task
def read_report(report) -> str:
    with open(report) as file:
        return file.read()


@app.flow
async def reported() -> str:
    report = await write_report()
    await graft.signal("continue")
    return await read_report(report)


@task(heartbeat="1h")
async def narrate(ctx: Context, token: str) -> None:
    ctx.log("the token is", token)
    logging.getLogger("depot").warning("halfway")
    ctx.emit("a chunk")
    ctx.heartbeat("3 of 6")
    await world.go.wait()


@app.flow
async def narrated() -> None:
    await narrate(graft.secret("DEPOT_TOKEN"))


@task(heartbeat="1h")
async def resume_copy(ctx: Context) -> int:
    if ctx.last_heartbeat is None:
        ctx.heartbeat(4711)
        await world.go.wait()
    return ctx.last_heartbeat


@app.flow
async def resumed() -> int:
    return await resume_copy()


@task
def forge(sha256: str) -> dict:
    return {"path": "theirs", "size": 1, "sha256": sha256, "kept": True}


@app.flow
async def forged(sha256: str) -> dict:
    return await forge(sha256)
