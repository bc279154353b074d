"""User-visible behaviour of pools, priorities and concurrency keys."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import trio

from graft.api.resources import ResourceView
from graft.api.starts import Start
from graft.errors import RunConflict
from graft.member.embedded.engine import Embedded, open_embedded
from graft_dsl import compile_text
from tests.support.waiting import until

WAIT = "run = 'while [ ! -e go ]; do sleep 0.02; done'"
POOLS = f"""
name = "import"
[resources]
db = %s
[nodes.load]
for_each = "${{ range(5) }}"
uses = {{ db = 1 }}
{WAIT}
"""
KEYED = f"""
name = "deploy"
[params.env]
default = "prod"
[concurrency]
key = "${{ params.env }}"
%s
[nodes.push]
{WAIT}
[finally.clean]
run = "true"
"""


async def start(graft: Embedded, text: str, path: Path, run_id: str, **params: Any) -> str:
    plan = compile_text(text, filename="flow.toml", base=path).plan
    return await graft.start_run(
        Start(plan, {"env": "prod"} | params if plan.root.params else {}, base=path, run_id=run_id)
    )


def running(graft: Embedded) -> int:
    return len([step for step in graft.host.engine.state.steps.values() if step.member])


async def test_step_exceeding_the_pool_limit_reports_it(tmp_path: Path) -> None:
    """The compiler cannot check operator-defined pools, or limits set by a later version of the flow."""
    text = "name = 'f'\nresources.db = %d\n[nodes.a]\nrun = 'sleep 300'\nuses = { db = %d }"
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            for run_id, limit in (("first", 3), ("large", 3), ("small", 2)):
                await start(graft, text % (limit, limit), tmp_path, run_id)
            (shown,) = graft.run_view("large").steps
            assert shown.reason == "waits for pool `db`: needs 3, but the limit is 2"
            for run_id in ("small", "large", "first"):
                await graft.cancel(run_id)


async def test_step_reports_its_pool_and_queue_position(tmp_path: Path) -> None:
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            await start(graft, POOLS % 2, tmp_path, "r")
            await until(lambda: running(graft) == 2)
            taken = "waits for pool `db`: 2 of 2 held by load[0], load[1]"
            for item, position in ((2, "next"), (4, "third")):
                (load,) = graft.run_view("r", f"load[{item}]").steps
                (shown,) = [child for child in load.children if child.path == f"load[{item}]"]
                assert shown.reason == f"{taken}; {position} in line"
            assert graft.run_view("r").steps[0].children[3].reason == taken
            held = ResourceView("pool", "import/db", 2, 2, 3, "", ("r/load[0]", "r/load[1]"))
            assert graft.resources() == [held]
            (tmp_path / "go").touch()
            assert (await graft.wait("r")).status == "succeeded"


async def test_step_reports_its_queue_position_for_a_slot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("graft.member.embedded.engine.SLOTS", (("*", 2),))
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            text = f'name = "slots"\n[nodes.load]\nfor_each = "${{ range(5) }}"\n{WAIT}\n'
            await start(graft, text, tmp_path, "r")
            await until(lambda: running(graft) == 2)
            for item, position in ((2, "next"), (4, "third")):
                (load,) = graft.run_view("r", f"load[{item}]").steps
                (shown,) = [child for child in load.children if child.path == f"load[{item}]"]
                assert shown.reason == f"no slot for run steps is free on local; {position} in line"
            (tmp_path / "go").touch()
            assert (await graft.wait("r")).status == "succeeded"


async def test_last_started_version_sets_pool_limits(tmp_path: Path) -> None:
    (tmp_path / "go").touch()
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            for number, limit in enumerate((2, 3, 2)):
                await graft.wait(await start(graft, POOLS % limit, tmp_path, f"r{number}"))
                assert [resource.limit for resource in graft.resources()] == [limit]


async def test_queued_run_reports_its_key_and_position(tmp_path: Path) -> None:
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            for run_id in ("r1", "r2", "r3"):
                await start(graft, KEYED % "", tmp_path, run_id)
            await start(graft, KEYED % "", tmp_path, "other", env="test")
            taken = "waits for its turn: the key `deploy:prod` is held by run r1"
            assert (graft.summary("r3").status, graft.summary("r3").reason) == ("queued", taken)
            assert graft.run_view("r3").reason == f"{taken}; second in line"
            assert graft.status("other") == "running"
            assert graft.run_view("r3").waiting is None
            await graft.cancel("r2")
            assert graft.status("r2") == "cancelled"
            assert graft.run_view("r2").counts == {"cancelled": 2}
            (tmp_path / "go").touch()
            assert (await graft.wait("r3")).status == "succeeded"


async def test_held_key_rejects_a_run_and_names_the_holder(tmp_path: Path) -> None:
    text = KEYED % 'when_full = "reject"'
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            await start(graft, text, tmp_path, "r1")
            with pytest.raises(RunConflict, match="run r1 has the key `deploy:prod`, and nothing may wait for it"):
                await start(graft, text, tmp_path, "r2")
            (tmp_path / "go").touch()
            await graft.wait("r1")
            assert (await graft.wait(await start(graft, text, tmp_path, "r2"))).status == "succeeded"


async def test_run_blocked_by_an_interrupted_run_needs_intervention(tmp_path: Path) -> None:
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            await start(graft, KEYED % "", tmp_path, "r1")
        async with open_embedded(tmp_path / ".graft") as graft:
            await start(graft, KEYED % "", tmp_path, "r2")
            waiting = (await graft.wait("r2")).waiting
            assert waiting == "run r1, which holds the key `deploy:prod` and is paused: resume or cancel it"
            (tmp_path / "go").touch()
            await graft.resume("r1")
            assert (await graft.wait("r2")).status == "succeeded"


async def test_a_key_made_of_a_secret_param_is_not_shown(tmp_path: Path) -> None:
    text = (KEYED % "").replace('default = "prod"', 'type = "string"\nsecret = true')
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            await start(graft, text, tmp_path, "r1", env="hunter2secret")
            await start(graft, text, tmp_path, "r2", env="hunter2secret")
            assert graft.status("r2") == "queued"
            assert "hunter2" not in graft.summary("r2").reason
            (tmp_path / "go").touch()
            await graft.wait("r2")


async def test_priorities_and_keys_of_items_are_computed(tmp_path: Path) -> None:
    text = """
    name = "items"
    [resources]
    one = 1
    [nodes.first]
    for_each = "${ range(6) }"
    run = 'echo "$N" >> order'
    env = { N = "${ item }" }
    uses = { one = 1 }
    priority = "${ item * 10 }"
    concurrency = { key = "${ item % 2 }" }
    """
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            view = await graft.wait(await start(graft, text, tmp_path, "r"))
            assert view.status == "succeeded", view
            assert sorted((tmp_path / "order").read_text().split()) == list("012345")


@pytest.mark.parametrize(("given", "shown"), [("60 * 2", "120"), ("from_json('\"high\"')", '"high"')])
async def test_invalid_priority_fails_the_step(tmp_path: Path, given: str, shown: str) -> None:
    text = f"name = 'p'\n[nodes.a]\nrun = 'true'\npriority = {json.dumps('${ ' + given + ' }')}\n"
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            view = await graft.wait(await start(graft, text, tmp_path, "r"))
            assert view.error is not None
            assert view.error.title == "priority: expected an integer from -100 to 100, got " + shown


async def test_step_blocked_by_an_interrupted_run_needs_intervention(tmp_path: Path) -> None:
    text = f'name = "deploy"\n[nodes.push]\nconcurrency = {{ limit = 1 }}\n{WAIT}'
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            await start(graft, text, tmp_path, "r1")
            await until(lambda: running(graft) == 1)
        async with open_embedded(tmp_path / ".graft") as graft:
            await start(graft, text, tmp_path, "r2")
            waiting = (await graft.wait("r2")).waiting
            assert waiting == "run r1, which holds the key `deploy/push` and is paused: resume or cancel it"
            (tmp_path / "go").touch()
            await graft.resume("r1")
            assert (await graft.wait("r2")).status == "succeeded"


async def test_step_is_not_blocked_by_a_paused_run_whose_attempt_will_release_the_key(tmp_path: Path) -> None:
    text = f"[nodes.push]\nconcurrency = {{ limit = 1 }}\n{WAIT}"
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            await start(graft, text, tmp_path, "r1")
            await until(lambda: running(graft) == 1)
            await graft.pause("r1")
            await start(graft, text, tmp_path, "r2")
            await until(lambda: graft.run_view("r2").counts.get("queued"))
            assert graft.summary("r2").waiting is None
            (tmp_path / "go").touch()
            assert (await graft.wait("r2")).status == "succeeded"


@pytest.mark.parametrize(
    ("options", "status"),
    [
        ("uses = { db = 1 }", "succeeded"),
        ('concurrency = { limit = 1, when_full = "cancel_running" }', "succeeded"),
        ('concurrency = { limit = 1 }\nqueue_timeout = "2s"', "failed"),
    ],
)
async def test_step_that_can_outlast_an_interrupted_run_is_not_blocked(
    tmp_path: Path, options: str, status: str
) -> None:
    text = f"[resources]\ndb = 1\n[nodes.push]\n{options}\n{WAIT}"
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            await start(graft, text, tmp_path, "r1")
            await until(lambda: running(graft) == 1)
        (tmp_path / "go").touch()
        async with open_embedded(tmp_path / ".graft") as graft:
            await start(graft, text, tmp_path, "r2")
            assert (await graft.wait("r2")).status == status


async def test_step_keeps_waiting_behind_a_run_that_a_user_has_paused(tmp_path: Path) -> None:
    text = "[nodes.deploy]\nconcurrency = { limit = 1 }\n[nodes.deploy.nodes.review]\nwait = 'approval'"
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as graft:
            await start(graft, text, tmp_path, "r1")
            await graft.wait("r1")
            await graft.pause("r1")
            await start(graft, text, tmp_path, "r2")
            await until(lambda: graft.run_view("r2").counts.get("queued"))
            assert graft.summary("r2").waiting is None
