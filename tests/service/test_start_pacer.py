"""Starts are slowed while a backlog drains, and only then."""

import pytest
import trio

from graft.api.starts import Start
from graft.member.embedded.engine import open_embedded
from graft.service import start_pacer
from graft.service.start_pacer import MAX_WAIT_SECONDS, MIN_BACKLOG, ROUND_SIZE, StartPacer, is_draining
from graft_dsl import compile_text
from tests.support.engines import flow, task

COST_SECONDS = 0.001


class Member:
    """A model of a member, whose thread handles one start or one result at a time."""

    def __init__(self, *, is_draining):
        self.pacer = StartPacer(lambda: is_draining)
        self.thread = trio.Lock()
        self.results = 0

    async def work(self):
        async with self.thread:
            await trio.sleep(COST_SECONDS)

    async def drain(self):
        while True:
            await self.work()
            self.results += 1

    async def start(self, count):
        for _ in range(count):
            async with self.pacer.admit():
                await self.work()

    async def burst(self, callers, total):
        async with trio.open_nursery() as nursery:
            for _ in range(callers):
                nursery.start_soon(self.start, total // callers)


@pytest.mark.parametrize("callers", [4, 512])
async def test_draining_keeps_half_its_rate_in_a_burst(autojump_clock, nursery, callers):
    member = Member(is_draining=True)
    nursery.start_soon(member.drain)
    await member.burst(callers, 512)
    assert member.results >= trio.current_time() / COST_SECONDS / 2


@pytest.mark.parametrize(("draining", "callers"), [(False, 256), (True, 1)])
async def test_starts_are_not_slowed_without_a_backlog_or_a_burst(autojump_clock, draining, callers):
    await Member(is_draining=draining).burst(callers, 256)
    assert trio.current_time() == pytest.approx(256 * COST_SECONDS)


async def test_a_start_proceeds_although_an_earlier_one_hangs(autojump_clock):
    member = Member(is_draining=True)
    async with member.pacer.admit():
        await member.start(ROUND_SIZE)
    assert trio.current_time() == pytest.approx(MAX_WAIT_SECONDS + ROUND_SIZE * COST_SECONDS)


async def test_cancelled_starts_hold_up_no_others(autojump_clock):
    member = Member(is_draining=True)
    with trio.move_on_after(COST_SECONDS):
        await member.burst(200, 200)
    await member.start(ROUND_SIZE)
    assert trio.current_time() < 2 * ROUND_SIZE * COST_SECONDS


async def test_a_backlog_drains_only_while_tasks_finish(tmp_path, monkeypatch):
    monkeypatch.setattr(start_pacer, "STALL_SECONDS", 3600)
    stranded = Start(flow(task("work", runs_on=(("gpu", "*"),))), {}, tmp_path)
    async with open_embedded(tmp_path / ".graft", ephemeral=True) as engine:
        for _ in range(MIN_BACKLOG):
            last = await engine.start_run(stranded)
        assert not is_draining(engine.host)
        quick = compile_text('graft = 1\nname = "quick"\n[nodes.work]\nrun = "true"', base=tmp_path).plan
        await engine.wait(await engine.start_run(Start(quick, {}, tmp_path)))
        assert is_draining(engine.host)
        await engine.cancel(last)
        assert not is_draining(engine.host)
