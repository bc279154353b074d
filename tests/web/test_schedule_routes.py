"""Schedules and backfills over HTTP."""

import pytest

from graft.api.deployments import Deploy
from tests.simulators.engine.invariants import check
from tests.support.waiting import until
from tests.support.web_api import as_user, open_api

DAILY = """
params.day = { type = "date" }
schedules = [{ cron = "0 6 * * *", params = { day = "${ schedule.date }" } }]
nodes.a.wait = "approval"
"""
RUNS = [f"f@2024-03-0{day}T06:00:00Z" for day in range(1, 5)]
RANGE = {"start": "2024-03-01", "end": "2024-03-04"}


async def test_pausing_and_deleting(api):
    await api.schedule(DAILY)
    await api.post_ok("/schedules/f/pause", reason="holiday")
    assert (await api.read("/schedules/f"))["paused"] == "by ann: holiday"
    await api.post_ok("/schedules/f/unpause")
    assert [item["paused"] for item in (await api.read("/schedules", flow="f"))["items"]] == [""]
    assert [(await api.delete("/schedules/f")).status_code for _ in range(2)] == [204, 404]


async def test_a_backfill_is_a_durable_queue(tmp_path):
    def statuses():
        check(api.engine.host.engine.state)
        return [api.engine.status(run_id) for run_id in RUNS]

    async with open_api(tmp_path) as api:
        await api.schedule(DAILY)
        await api.post_ok("/schedules/f/backfill", start="2024-03-01", end="2024-03-01")
        preview = (await api.read("/schedules/f/backfill", **RANGE))["items"]
        assert [item["run_id"] for item in preview if item["status"] is None] == RUNS[1:]
        assert (await api.post_ok("/schedules/f/backfill", **RANGE, parallel=2)).json() == {
            "started": RUNS[1:],
            "existing": 1,
            "rerun": [],
            "failed": [],
        }
        assert statuses() == ["running", "running", "queued", "queued"]
    async with open_api(tmp_path) as api:
        api.engine.host.start_schedules()
        await until(lambda: not any(api.engine.summary(run_id).paused for run_id in RUNS))
        await api.post_ok(f"/runs/{RUNS[0]}/approve", path="a")
        await api.engine.wait_end(RUNS[0])
        assert statuses() == ["succeeded", "running", "running", "queued"]
        assert (await api.service.get(RUNS[2])).params == {"day": "2024-03-03"}


async def test_a_backfill_does_not_hold_up_regular_runs(api):
    await api.schedule("schedules = [{ every = '1s' }]\nnodes.a.wait = 'approval'\n")
    await api.post_ok("/schedules/f/backfill", start="2024-03-01T00:00:00", end="2024-03-01T00:00:01")
    api.engine.host.start_schedules()
    await until(lambda: len(api.engine.run_ids()) == 3)
    assert [api.engine.status(run_id) for run_id in api.engine.run_ids()] == ["running", "queued", "running"]


@pytest.mark.parametrize("no_triggers", [False, True])
async def test_a_backfill_counts_its_triggers_and_can_mute_them(api, no_triggers):
    for name, text in {"f": DAILY.partition("nodes")[0], "report": "triggers = [{ flow = 'f' }]\n"}.items():
        compiled = api.compile(f"{text}nodes.a.value = 1", name)
        await api.service.deploy(Deploy(compiled.plan, str(api.base), "", compiled.schedules, compiled.triggers))
    day = {"start": "2024-03-01", "end": "2024-03-01"}
    for generation, request in enumerate([day, day | {"rerun": "all"}], 1):
        assert (await api.read("/schedules/f/backfill", **request))["triggered"] == {"report": 1}
        await api.post_ok("/schedules/f/backfill", **request, no_triggers=no_triggers)
        await api.engine.wait_end(RUNS[0])
        assert (await api.service.deployment("report")).triggers[0].pending == (0 if no_triggers else generation)
    assert (await api.read("/schedules/f/backfill", **day))["triggered"] == {}


async def test_invalid_ranges_start_nothing(api):
    await api.schedule(DAILY)
    for body, detail in [
        ({"start": "soon"}, "start: soon is not a time"),
        ({"start": "2024-03-02", "end": "2024-03-01"}, "start is later than end"),
        ({"start": "0001-01-01", "end": "9999-12-31"}, "more than 1000 scheduled times"),
    ]:
        assert (await api.post("/schedules/f/backfill", json=body)).json()["detail"] == detail
    assert api.engine.run_ids() == []


async def test_a_rerun_uses_the_current_version_and_respects_what_the_preview_saw(api):
    async def deploy(node):
        compiled = api.compile(DAILY.replace('nodes.a.wait = "approval"', node))
        await api.service.deploy(Deploy(compiled.plan, str(api.base), schedules=compiled.schedules))

    async def rerun(mode, generations):
        result = (await api.post_ok("/schedules/f/backfill", **two_days, rerun=mode, generations=generations)).json()
        return result["rerun"], [(failure["run_id"], failure["is_blocked"]) for failure in result["failed"]]

    two_days = {"start": "2024-03-01", "end": "2024-03-02"}
    await deploy("nodes.a.fail = 'no'")
    await api.post_ok("/schedules/f/backfill", **two_days)
    await api.engine.wait_end(RUNS[1])
    await deploy("nodes.a.value = 1")
    items = (await api.read("/schedules/f/backfill", **two_days, rerun="failed"))["items"]
    assert [(item["is_rerun"], item["refusal"]) for item in items] == [(True, None)] * 2
    seen = {item["run_id"]: item["generation"] for item in items}
    assert await rerun("failed", seen) == ([RUNS[0]], [(RUNS[1], True)])
    await api.engine.wait_end(RUNS[0])
    assert await rerun("all", seen) == ([RUNS[1]], [(RUNS[0], False)])
    await api.engine.wait_end(RUNS[1])
    assert [api.engine.status(run_id) for run_id in RUNS[:2]] == ["succeeded"] * 2


async def test_a_program_creates_searches_and_backfills_schedules(api):
    await api.service.deploy(Deploy(api.compile(DAILY).plan, "/"))
    body = {"cron": "0 6 * * *", "computed_params": {"day": "schedule.date"}}
    for name in ("7", "acme", "acme", "bolt"):
        assert (await api.put(f"/schedules/f:{name}", json=body)).status_code == 204
    page = await api.read("/schedules", flow="f", limit=2)
    assert [(item["name"], item["is_dynamic"]) for item in page["items"]] == [("f:7", True), ("f:acme", True)]
    assert [item["name"] for item in (await api.read("/schedules", cursor=page["next_cursor"]))["items"]] == ["f:bolt"]
    assert [item["name"] for item in (await api.read("/schedules", search="ACM"))["items"]] == ["f:acme"]
    [run_id] = (await api.post_ok("/schedules/f:7/backfill", start="2024-03-01", end="2024-03-01")).json()["started"]
    assert (await api.service.get(run_id)).params == {"day": "2024-03-01"}

    for bad in ({"computed_params": {"day": "1 +"}}, {"computed_params": {}}, {"tz": "Mars"}, {"every": "1h"}):
        assert (await api.put("/schedules/f:7", json=body | bad)).status_code in (400, 422)
    assert (await api.put("/schedules/other:7", json=body)).status_code == 404
    assert (await api.put("/schedules/f:7", json=body, headers=as_user("bob", "viewer"))).status_code == 403
    await api.service.remove_deployment("f")
    assert (await api.read("/schedules"))["items"] == []


CUSTOMERS = "params.customer = { type = 'string', default = '' }\nnodes.a.wait = 'approval'\n"


async def test_an_operator_finds_schedules_and_sees_which_ones_a_rollback_breaks(api):
    async def found(**filters):
        page = await api.read("/schedules", **filters)
        return [item["name"] for item in page["items"]], page["total"]

    await api.service.deploy(Deploy(api.compile("nodes.a.value = 1").plan, "/"))
    await api.service.deploy(Deploy(api.compile(CUSTOMERS).plan, "/"))
    for name, keys in enumerate([{"params": {"customer": "Émile Zola"}}, {"tenant": "acme"}, {"tenant": "acme-eu"}]):
        await api.put(f"/schedules/f:{name}", json={"cron": "@yearly", "paused": name > 0, **keys})
    assert await found(search="zola éMILE ") == (["f:0"], None)
    assert await found(search="ACME") == (["f:1", "f:2"], None)
    assert await found(search="yearly") == ([], None)
    assert await found(tenant="acme") == (["f:1"], None)
    assert await found(state="paused", limit=1) == (["f:1"], 2)
    assert await found(state="broken") == ([], 0)

    assert "1 schedule (f:0)" in (await api.read("/flows/f/changes", version=1, against=2))["warning"]
    await api.post_ok("/flows/f/rollback")
    assert await found(state="broken") == (["f:0"], 1)
    assert not (await api.read("/flows/f/changes", version=2, against=1))["warning"]
