"""Flows that start, message and wait for other runs. Tests copy this file into their working directories."""

import os
import time
from pathlib import Path

import graft
from graft import approval, flow, signal, task


def wait_for(gate: str) -> None:
    while gate and not Path(gate).exists():
        time.sleep(0.02)


@task
def observe(name: str, gate: str = "") -> str:
    """Report what a step sees. With a gate, wait for that file first."""
    Path(f"{name}.began").touch()
    wait_for(gate)
    print(f"output of {name}")
    seen = f"{os.environ.get('COLOR')} v1 {Path.cwd().name}"
    Path(f"{name}.seen").write_text(seen)
    return seen


@task(effect="once")
def pay(gate: str) -> str:
    Path("pay.began").touch()
    wait_for(gate)
    return "paid"


@flow
async def leaf(name: str = "leaf", gate: str = "") -> str:
    return await observe(name, gate)


@flow
async def middle(gate: str = "") -> str:
    return await graft.arun(leaf, {"gate": gate}, id="leaf")


@flow
async def top(gate: str = "") -> str:
    return await graft.arun(middle, {"gate": gate}, id="middle")


@flow
async def forget(gate: str = "go", count: int = 1) -> None:
    for number in range(count):
        await graft.astart(leaf, {"name": f"leaf{number}", "gate": gate}, id=f"leaf{number}")


@flow
async def reporter(to: str, gate: str) -> None:
    seen = await observe("reporter", gate)
    await (await graft.aget_run(to)).signal("done", seen)


@flow
async def collector(gate: str = "") -> str:
    await graft.astart(reporter, {"to": graft.info().run_id, "gate": gate}, id="reporter")
    return await signal("done")


@flow
async def listener() -> str:
    return await observe(await signal("name"))


@flow
async def sender(to: str, wait: bool = True) -> str:
    other = await graft.aget_run(to)
    await other.signal("name", "listener")
    return await other.result() if wait else await observe("sender", "listener.seen")


@flow
async def stuck(how: str) -> str:
    if how == "approval":
        await approval("ship it?")
    else:
        await pay("go")
    return await observe("stuck")


@flow
async def patient(how: str = "approval") -> str:
    return await graft.arun(stuck, {"how": how}, id="stuck")


@flow
async def payer() -> None:
    await graft.astart(stuck, {"how": "once"}, id="stuck")
    await observe("payer", "pay.began")


@flow
async def tidy() -> None:
    try:
        await observe("tidy", "never")
    finally:
        await observe("cleanup", "go")


@flow
async def owner() -> None:
    await graft.arun(tidy, {})


@flow
async def circle(other: str) -> None:
    await signal("go")
    await (await graft.aget_run(other)).result()


@flow
async def by_name(name: str = "leaf") -> str:
    return await graft.arun(name, {})


@flow(concurrency={"key": "turn"})
async def exclusive(name: str, gate: str = "") -> str:
    return await observe(name, gate)


@flow
async def enqueue(wait: bool = False) -> None:
    other = await graft.astart(exclusive, {"name": "queued"}, id="queued")
    if wait:
        await other.result()


@task
def process_id() -> int:
    return os.getpid()


@flow
async def small() -> int:
    return await process_id()


@flow
async def many(count: int) -> int:
    """Return the number of processes that the tasks of `count` runs have used."""
    runs = [await graft.astart(small, {}) for _ in range(count)]
    return len({await run.result() for run in runs})
