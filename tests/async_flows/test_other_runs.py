"""Flows that start, message and wait for other runs."""

import graft
from graft import flow, signal, task
from tests.async_flows.sites import eviction, local, probe, site, steady_clock  # noqa: F401

# ruff: noqa: F811


@task
def double(n: int) -> int:
    probe.calls.append(n)
    return 2 * n


@flow
async def child(n: int) -> int:
    return await double(n)


@flow
async def counter(start: int = 0) -> int:
    total = start + await signal("add")
    async for request in graft.requests("get"):
        await request.reply(total)
        return total


@flow
async def parent() -> list:
    run = await graft.astart(child, {"n": 2})
    other = await graft.astart(counter, {"start": 5}, id="c")
    await other.signal("add", 3)
    return [await run.result(), await other.request("get"), await graft.arun(child, {"n": 4})]


async def test_basic(local, eviction):
    assert await local.run(parent) == [4, 8, 8]
