"""The overview and the cluster status."""

from attrs import evolve

from graft.api.membership import ClusterStatus, MemberView, RegionLoss, RegionReport
from graft.api.starts import Start
from graft.platform.wall_clock import now_ms

VALUE, FAILING = "nodes.a.value = 1\n", "nodes.a.fail = 'no'\n"


async def test_overview(api, monkeypatch):
    for name, flows in (("broken", [FAILING, VALUE, FAILING, FAILING]), ("fixed", [FAILING, VALUE, VALUE, VALUE])):
        for number, flow in enumerate(flows):
            await api.run(flow, f"{name}{number}", name=name)
    await api.service.start_run(Start(api.compile("nodes.a.sleep = '9d'", "fixed").plan, run_id="slow"))
    await api.run("nodes.a.wait = 'approval'", "asks", name="fixed")
    await api.schedule("schedules = [{ every = '1d' }]\n" + VALUE)
    overview = await api.read("/overview")
    assert overview["statuses"]["failed"] == 4
    brief = await api.read("/overview", statuses="false")
    assert (brief["statuses"], brief["failing"]) == ({}, overview["failing"])
    assert [(flow["run"]["run_id"], flow["failures"]) for flow in overview["failing"]] == [
        ("fixed0", 1),
        ("broken3", 3),
    ]
    assert [[row["run_id"] for row in overview[key]] for key in ("running", "waiting", "late")] == [[], ["asks"], []]
    monkeypatch.setattr("graft.web.routes.overview.now_ms", lambda: now_ms() + 2 * 86_400_000)
    monkeypatch.setattr("graft.web.routes.overview.MAX_ROWS", 2)
    late = (await api.read("/overview", statuses="false"))["late"]
    assert {(item["kind"], item["run_id"] or item["schedule"]) for item in late} == {("slow", "slow"), ("overdue", "f")}


async def test_the_cluster_without_a_quorum(api):
    assert (await api.read("/cluster"))["status"] is None
    first = MemberView("a", 1, "voter", "", live=True, match=9, executors=("gpu",))

    async def status():
        return ClusterStatus("c", "a", "leader", "a", *[1] * 9, has_quorum=False, graft_version="", live_runs=0)

    async def members():
        return (
            first,
            evolve(first, id="b", match=4, live=False),
            evolve(first, id="c", match=0, unknown=True, executors=()),
        )

    api.backend.status, api.backend.members, api.backend.reading = status, members, None
    cluster = await api.read("/cluster")
    assert [(member["live"], member["lag"]) for member in cluster["members"]] == [(True, 0), (False, 5), (None, None)]
    assert (cluster["resources"], cluster["executors"]) == (None, [{"name": "gpu", "members": ["a"]}])


async def test_region_losses(api):
    async def regions():
        return RegionReport("east", (RegionLoss("east", ("a",), "lost", "at_risk"),))

    api.backend.regions = regions
    loss = {"region": "east", "members": ["a"], "quorum": "lost", "blobs": "at_risk", "notes": []}
    assert await api.read("/cluster/regions") == {"leader_region": "east", "losses": [loss]}
