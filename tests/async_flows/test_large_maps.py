"""A map that cannot fit in its flow's history is refused before its first item."""

import asyncio

import pytest

import graft
from graft import flow, task
from graft.async_flows import step_loop
from graft.engine.driver.state.values import Values
from tests.async_flows.sites import local, probe, steady_clock  # noqa: F401

# ruff: noqa: F811


@pytest.fixture(autouse=True)
def short_histories(monkeypatch):
    monkeypatch.setattr(step_loop, "MAX_CALLS", 10)


@task
async def note(number):
    probe.calls.append(number)


@task
async def hang(number):
    await asyncio.Event().wait()


@flow
async def mapping(count: int):
    with graft.move_on_after(3600):  # It has ended before the map.
        await note("first")
    await note.map(range(count), max_parallel=1)


async def test_a_map_that_fits_exactly(local):
    await local.run(mapping, count=8)
    assert probe.calls == ["first", *range(8)]


async def test_a_map_beyond_the_limit_starts_no_item(local):
    error = await local.fail(mapping, count=9)
    assert "test_large_maps.py:" in error.title
    assert "`.map()` has 9 items, but the flow can make only 8 more calls" in error.title
    assert probe.calls == ["first"]


async def test_a_run_from_before_the_upgrade_continues_to_the_limit(local, monkeypatch):
    monkeypatch.setattr(Values, "is_strict", lambda values, run: False)
    assert "more than 10 calls" in (await local.fail(mapping, count=9)).title
    assert probe.calls == ["first", *range(8)]


@flow
async def backlog():
    await hang.map(range(20), max_parallel=2)


@flow
async def interrupted(how: str):
    items = range(20)
    try:
        if how == "scope":
            with graft.fail_after(0.05):
                await hang.map(items, max_parallel=2)
        elif how == "timeout":
            async with asyncio.timeout(0.05):
                await hang.map(items, max_parallel=2)
        elif how == "wait_for":
            await asyncio.wait_for(hang.map(items, max_parallel=2), 0.05)
        elif how == "caller":
            with graft.fail_after(1):
                await backlog()
        else:
            work = asyncio.ensure_future(hang.map(items, max_parallel=2))
            await note("stop")
            work.cancel()
            await asyncio.wait([work])
            return "stopped"
    except TimeoutError:
        return "stopped"


@pytest.mark.parametrize("how", ["scope", "timeout", "wait_for", "caller", "branch"])
async def test_a_map_that_may_be_ended_early(local, how):
    assert await local.run(interrupted, how=how) == "stopped"
