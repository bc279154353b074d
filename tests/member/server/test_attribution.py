"""Any member reports the progress of remote steps, and attributes operations to the caller's certificate."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from graft_dsl import compile_text
from tests.member.server.harness import Field
from tests.support.waiting import until

FLOW = """
graft = 1
name = "spread"
[nodes.each]
for_each = [1, 2]
run = '''
echo "item $ITEM" >&$GRAFT_HEARTBEAT_FD
until test -e go; do sleep 0.05; done
'''
env = { ITEM = "${ item }" }
heartbeat = "1m"
[nodes.last]
needs = ["each"]
run = "true"
"""


@pytest.mark.release
async def test_progress_and_attribution_from_any_member(tmp_path: Path) -> None:
    field = Field(tmp_path, "ab")
    plan = compile_text(FLOW, filename="flow.toml", base=tmp_path).plan
    with trio.fail_after(90):
        async with field.together("ab"), field.client("a") as client:
            run_id = await client.start(plan, {}, base=tmp_path)

            async def both_reports() -> dict[str, str]:
                reports = {progress.path: progress.text for progress in await client.progress(run_id)}
                return reports if len(reports) == 2 else {}

            assert await until(both_reports) == {"each[0]": "item 1", "each[1]": "item 2"}
            view = await client.get(run_id)
            assert {step.member for step in view.steps[0].children} == {"a", "b"}
            await client.pause(run_id, "deploy")
            async with field.client("b") as other:
                assert (await other.summary(run_id)).reason == "paused by operator: deploy"
                (tmp_path / "go").touch()
                await other.unpause(run_id)
                assert (await other.wait(run_id)).status == "succeeded"
                assert {event.reason for event in await other.events(run_id) if event.what == "resumed"} == {
                    "by operator"
                }
                assert list(await other.remove([run_id], "old")) == [run_id]
            await until(lambda: any(entry.reason == "removed" for entry in field.audited))
            (record,) = (entry for entry in field.audited if entry.reason == "removed")
            assert (record.identity, record.text) == ("operator", f"removed by operator: old ({run_id})")
