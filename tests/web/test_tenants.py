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
