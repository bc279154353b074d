"""Aliases and started runs in the settings, log and audit trail of a member."""

import json
import logging

import pytest

from graft.use_cases.flows.loading import compile_flow
from graft_dsl import compile_text
from tests.member.server.harness import Field
from tests.support.waiting import until

pytestmark = pytest.mark.slow

FAMILY = """\
import graft

@graft.flow
async def child() -> int:
    return await graft.signal("go")

@graft.flow
async def parent() -> None:
    for name in ("first", "second"):
        await graft.astart(child, {}, id=name)
"""


async def test_the_setting_the_log_and_the_audit_trail(tmp_path, caplog):
    (file := tmp_path / "flows" / "server_family.py").parent.mkdir()
    file.write_text(FAMILY)
    gate = compile_text("graft = 1\nname = 'gate'\nnodes.go.wait = 'signal'").plan
    caplog.set_level(logging.INFO, "graft.runs")
    field = Field(tmp_path, "a")
    async with field.together("a", **{"engine.max_descendants": 1}) as members, field.client() as client:
        await until(lambda: members["a"].has_joined)
        view = await client.wait(await client.start(compile_flow(f"{file}:parent").plan, base=file.parent, run_id="r"))
        assert "1 unfinished runs descend" in view.error.title
        assert "run first started by run r" in caplog.messages

        # The first start is a unary call, and the others use a stream.
        (run_id,) = {await client.start(gate, alias="cart") for _ in range(3)}

        async def targets():
            entries = map(json.loads, (await client.audit_page("traffic")).entries)
            starts = [entry["target"] for entry in entries if entry["text"].startswith("Start")]
            return len(starts) == 4 and starts

        assert await until(targets) == ["r", run_id, run_id, run_id]
