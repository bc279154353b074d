"""The tenant of a run in the HTTP API."""

from tests.web.test_aliases import GATE, deploy


async def test_the_runs_of_a_tenant_are_listed_and_cancelled(api):
    await deploy(api, api.compile(GATE))
    for run_id, tenant in {"a": "acme", "b": "globex", "c": "acme"}.items():
        assert (await api.post("/flows/f/runs", json={"run_id": run_id, "tenant": tenant, "delay": "1h"})).is_success
    runs = (await api.read("/runs", tenant="acme", live=True))["items"]
    assert [(run["run_id"], run["tenant"]) for run in runs] == [("c", "acme"), ("a", "acme")]
    await api.post_ok("/bulk/cancel", run_ids=[run["run_id"] for run in runs])
    assert [run["run_id"] for run in (await api.read("/runs", live=True))["items"]] == ["b"]
    assert (await api.read("/runs/a"))["tenant"] == "acme"
    for tenant, count in (("acme", 2), ("globex", 0)):
        assert (await api.read("/bulk/retry-matching", tenant=tenant, unsuccessful=True))["count"] == count


async def test_a_tenant_may_be_a_number(api):
    await deploy(api, api.compile(GATE))
    await api.post_ok("/flows/f/runs", run_id="a", tenant=7)
    await api.post_ok("/runs/b/signal", name="go", start={"flow": "f", "tenant": 7})
    assert [run["run_id"] for run in (await api.read("/runs", tenant=7))["items"]] == ["b", "a"]
    assert (await api.post("/flows/f/runs", json={"tenant": True})).status_code == 400


async def test_every_run_of_a_schedule_has_its_tenant(api):
    await deploy(api, api.compile("nodes.a.value = 1"))
    for name, keys in {"acme": {"tenant": 7}, "other": {}}.items():
        assert (await api.put(f"/schedules/f:{name}", json={"cron": "@daily", **keys})).status_code == 204
        await api.post_ok(f"/schedules/f:{name}/trigger")
        await api.post_ok(f"/schedules/f:{name}/backfill", start="2024-03-01", end="2024-03-01")
    assert [run["tenant"] for run in (await api.read("/runs"))["items"]] == ["", "", "7", "7"]
    assert (await api.put("/schedules/f:acme", json={"cron": "@daily", "tenant": "x" * 201})).status_code == 400
