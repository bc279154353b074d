"""Shutdown of one member, and of several at once."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from graft.client import Start
from tests.member.server.harness import Field
from tests.support.servers import plan_of
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, pause, until


async def test_stopping_members_do_not_pass_leadership_back_and_forth(tmp_path: Path) -> None:
    """Regression test: each member transferred leadership to another that was also stopping."""
    field = Field(tmp_path, "ab")
    with trio.fail_after(90):
        async with field.together("ab") as serving:
            await until(lambda: all(running.unready_reasons() == [] for running in serving.values()))
            async with trio.open_nursery() as nursery:
                for server in sorted(serving.values(), key=lambda running: not running.member.host.driver.leads):
                    nursery.start_soon(server.stop)
                    await pause(0.02)
            assert max(running.member.host.driver.status().term for running in serving.values()) <= 2


@pytest.mark.release
async def test_idle_voters_stay_while_another_member_drains(tmp_path: Path) -> None:
    field = Field(tmp_path, "abc")
    begun, go = tmp_path / "begun", tmp_path / "go"
    flow = f"name = 'pay'\nnodes.charge.run = 'touch {begun}; until test -e {go}; do sleep 0.05; done'"
    async with field.together("abc", **{"engine.drain_timeout": "1h"}) as serving, field.client() as client:
        await until(lambda: all(running.unready_reasons() == [] for running in serving.values()))
        state = serving["a"].member.host.engine.state
        await until(lambda: all(record.is_voter for record in state.members.values()))
        await client.start_run(Start(plan_of(flow, tmp_path)))
        await until(begun.exists)
        (busy,) = (running for running in serving.values() if running.member.host.running)

        async def stop(name):
            await serving[name].stop()
            field.scopes[name].cancel()

        async with trio.open_nursery() as nursery:
            for name in serving:
                nursery.start_soon(stop, name)
            await until(lambda: field.lines.count(f"keeping the quorum while {busy.member.id} drains") == 2)
            go.touch()
        assert busy.member.host.engine.state.unfinished_run(1) is None  # A lost attempt would be queued again.


async def test_a_lone_voter_does_not_wait_for_the_steps_of_others(tmp_path: Path) -> None:
    field = Field(tmp_path, "abc")
    begun = tmp_path / "begun"
    async with field.together("abc", **{"engine.drain_timeout": "1h"}) as serving, field.client() as client:
        await until(lambda: all(running.unready_reasons() == [] for running in serving.values()))
        await client.start_run(Start(plan_of(f"name = 'f'\nnodes.a.run = 'touch {begun}; sleep 3600'", tmp_path)))
        await until(begun.exists)
        with trio.fail_after(DEFAULT_TIMEOUT_SECONDS):
            await next(running for running in serving.values() if not running.member.host.running).stop()
