"""The server checks an upgrade against the caller's certificate, and an answer against its deadline."""

from __future__ import annotations

import pytest
import trio

from graft.errors import Denied, RunConflict
from graft_dsl import compile_text
from tests.member.server.harness import Field
from tests.support.waiting import until

FLOW = '[nodes.ok]\nwait = "approval"\nask = "Ship?"\n'


async def test_only_an_approver_lifts_a_restriction(tmp_path):
    field = Field(tmp_path, "a")
    restricted, unrestricted = (
        compile_text(text, filename="flow.toml", base=tmp_path).plan for text in (FLOW + 'by = ["role:operator"]', FLOW)
    )
    with trio.fail_after(90):
        async with field.together("a"), field.client(role="author") as author, field.client() as operator:
            run_id = await author.start(restricted, {}, base=tmp_path)
            with pytest.raises(Denied, match="may not answer ok"):
                await author.upgrade(run_id, unrestricted)
            await operator.upgrade(run_id, unrestricted)
            await author.approve(run_id, "ok")
            assert (await author.wait(run_id)).status == "succeeded"


@pytest.mark.slow
async def test_expired_approval_is_rejected_while_its_run_is_paused(tmp_path, monkeypatch):
    field = Field(tmp_path, "ab")
    plan = compile_text(FLOW + 'timeout = "1h"', filename="flow.toml", base=tmp_path).plan
    with trio.fail_after(90):
        async with field.together("ab") as members, field.client() as client:
            run_id = await client.start(plan, {}, base=tmp_path)
            host = members["a"].member.host
            await until(lambda: any(step.awaits_answer for step in host.engine.state.steps.values()))
            (item,) = await client.inbox()
            await client.pause(run_id)
            monkeypatch.setattr("graft.service.runs.Runs.wall_time", lambda _: item.until + 1000)
            assert [item.kind for item in await client.inbox()] == ["paused"]
            with pytest.raises(RunConflict, match="too late"):
                await client.approve(run_id, "ok")
