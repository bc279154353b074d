"""The HTTP API's view of a flow with a backlog."""

import pytest

from graft.api.starts import Start
from graft.platform.wall_clock import now_ms
from tests.support.waiting import until

BLOCKED = """
resources.s3 = { limit = 1 }
nodes.copy = { run = "sleep 3600", uses = { s3 = 1 } }
"""


@pytest.fixture
async def backlog(api):
    await api.run("nodes.copy = { run = 'false' }", "bad")
    await api.run("nodes.copy = { value = 1 }", "good")
    for run_id in ("r0", "r1", "r2"):
        await api.service.start_run(Start(api.compile(BLOCKED).plan, {}, api.base, run_id))
    await until(lambda: api.engine.summary("r2").is_queued)
    return api


async def test_queued_runs_are_counted_and_filtered(backlog):
    (queue,) = (await backlog.read("/queues"))["items"]
    assert [queue[key] for key in ("flow", "queued", "running", "started", "failed")] == ["f", 2, 1, 5, 1]
    for query in ({"status": "queued"}, {"where": "queued"}):
        runs = (await backlog.read("/runs", **query))["items"]
        assert [(run["run_id"], run["status"], run["is_queued"]) for run in runs] == [
            ("r2", "running", True),
            ("r1", "running", True),
        ]
    assert [run["run_id"] for run in (await backlog.read("/runs", status="running"))["items"]] == ["r0"]
    assert (await backlog.read("/runs/r1"))["is_queued"]


async def test_a_backlog_does_not_look_healthy(backlog, monkeypatch):
    trends = await backlog.read("/flows/f/trends", limit=4)
    assert (trends["success_rate"], trends["success_period_ms"]) == (0.5, 3_600_000)
    monkeypatch.setattr("graft.web.routes.overview.now_ms", lambda: now_ms() + 1_000_000)
    overview = await backlog.read("/overview")
    assert overview["running_count"] == 1
    assert [(item["kind"], item["name"]) for item in overview["late"]] == [("backlog", "f")]
