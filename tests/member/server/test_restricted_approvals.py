"""The server checks an upgrade against the caller's certificate, and an answer against its deadline."""

from __future__ import annotations

import pytest
import trio

from graft.errors import Denied
from graft_dsl import compile_text
from tests.member.server.harness import Field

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
