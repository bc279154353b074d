"""End-to-end webhooks: each URL signals exactly one waiting step."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import httpx2
import pytest
import trio

from graft.errors import InvalidConfig
from graft.member.server.webhooks import MAX_BODY_BYTES
from graft_dsl import compile_text
from tests.member.server.harness import Field
from tests.support.waiting import until

FLOW = """
graft = 1
name = "orders"
[nodes.paid]
for_each = ["a", "b"]
wait     = "signal"
returns  = { cents = "int" }
[outputs]
cents = "${ [each.cents for each in paid.out] }"
"""
SETTINGS = {"webhooks.listen": "127.0.0.1:0", "security.secrets_key": "k" * 32}


async def test_webhook_signals_only_its_step(tmp_path: Path) -> None:
    field = Field(tmp_path, "a")
    plan = compile_text(FLOW, filename="flow.toml", base=tmp_path).plan
    with trio.fail_after(90):
        async with (
            field.together("a", **SETTINGS),
            field.client() as client,
            httpx2.AsyncClient(timeout=60, trust_env=False) as http,
        ):

            async def inbox_addresses() -> dict[str, str]:
                return {entry.path: entry.address for entry in await client.inbox() if entry.kind == "signal"}

            async def post(address: str, **more: Any) -> tuple[int, str]:
                answer = await http.post(address, **more)
                return answer.status_code, answer.text

            run_id = await client.start(plan, run_id="order 7".replace(" ", "-"))
            while len(await inbox_addresses()) < 2:
                await trio.lowlevel.checkpoint()
            first, second = (await inbox_addresses())["paid[0]"], (await inbox_addresses())["paid[1]"]
            assert first.startswith("http://127.0.0.1:")
            # Invalid requests have no effect.
            for wrong in (first[:-1] + ("A" if first[-1] != "A" else "B"), first.replace("%5B0", "%5B1"), first[:-5]):
                assert await post(wrong, json={"cents": 1}) == (404, "not found\n")
            assert await post(first.replace("order-7", "order-8"), json={}) == (404, "not found\n")
            assert (await http.get(first)).status_code == 405
            assert (await post(first, content=b"cents=1"))[0] == 400
            assert (await post(first, json={"cents": "many"}))[0] == 400
            assert (await post(first, content=b" " * (MAX_BODY_BYTES + 1)))[0] == 413
            assert len(await inbox_addresses()) == 2
            # This reaches the second item, although the first has waited longer for the same signal.
            assert await post(second, json={"cents": 2}) == (200, "ok\n")
            assert list(await inbox_addresses()) == ["paid[0]"]
            assert (await post(second, json={"cents": 3}))[0] == 409
            assert await post(first, json={"cents": 1}) == (200, "ok\n")
            assert (await client.wait(run_id)).outputs == {"cents": [1, 2]}
            messages = [record.text for record in field.audited if record.method == "webhook"]
            assert messages == [
                "webhook request with an invalid token",
                "a webhook answered order-7/paid[1]",
                "a webhook answered order-7/paid[0]",
            ]
            entries = [json.loads(line) for line in (await client.audit_page("traffic")).entries]
            requested = [(e["text"], e["target"]) for e in entries if e["outcome"] == "requested"]
            assert requested == [(f"webhook signal path=paid[{item}]", "order-7") for item in (1, 0)]


async def test_viewer_cannot_see_webhook_urls(tmp_path: Path) -> None:
    field = Field(tmp_path, "a")
    plan = compile_text(FLOW, filename="flow.toml", base=tmp_path).plan
    with trio.fail_after(90):
        async with field.together("a", **SETTINGS), field.client(role="author") as author:
            await author.start(plan)
            while len(await author.inbox()) < 2:
                await trio.lowlevel.checkpoint()
            async with field.client(role="viewer") as viewer:
                assert await viewer.inbox() == ()


async def test_inbox_omits_signals_when_webhooks_are_disabled(tmp_path: Path) -> None:
    field = Field(tmp_path, "a")
    plan = compile_text(FLOW, filename="flow.toml", base=tmp_path).plan
    with trio.fail_after(90):
        async with field.together("a") as members, field.client() as client:
            run_id = await client.start(plan)
            await until(lambda: members["a"].member.runs.step_result(run_id, "paid[0]").status == "waiting")
            assert await client.inbox() == ()


def test_webhooks_require_a_secrets_key(tmp_path: Path) -> None:
    with pytest.raises(InvalidConfig, match=r"webhooks\.listen"):
        Field(tmp_path, "a").settings("a", "a", **{"webhooks.listen": "127.0.0.1:0"})
