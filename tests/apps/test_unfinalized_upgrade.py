"""An async flow whose step needs a later cluster version parks, and continues once the upgrade is finalized."""

import pytest
import trio

import graft
from graft.engine.commands import FLOOR_VERSION
from tests.apps.attached import open_standalone, open_workers, result_of
from tests.apps.test_withdrawn_releases import output_of
from tests.support.waiting import until

app = graft.App("shop")


@graft.task
async def notify() -> str:
    return "sent"


@app.flow
async def order(is_first_call: bool) -> str:
    if not is_first_call:
        await notify()
    return await notify.using(concurrency={"rate": graft.expression("'5/s' if run.id else '1/s'")})()


@pytest.fixture
def finalize(monkeypatch):
    """Keep a data directory at the previous cluster version. After this is called, opening it raises the version."""
    with monkeypatch.context() as patch:
        patch.setattr("graft.member.embedded.engine.CLUSTER_VERSION", FLOOR_VERSION)
        yield patch.undo


@pytest.mark.parametrize("is_first_call", [False, True])
async def test_the_run_of_an_app_continues(tmp_path, finalize, is_first_call, capsys):
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())
        run_id = await member.client.start_flow("order", {"is_first_call": is_first_call})
        [item] = await until(lambda: member.client.inbox(run_id))
        assert item.ask == "this step needs cluster version 20, and continues after `graft member finalize-upgrade`"
    for command in ("show", "explain"):
        text = await trio.to_thread.run_sync(output_of, capsys, command, run_id, "--data", tmp_path / "data")
        assert "finalize-upgrade" in text
        assert "ship a fix" not in text
    finalize()
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())
        assert await result_of(member.client, run_id) == "sent"
