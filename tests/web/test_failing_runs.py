"""The rule for failing runs, their dismissal, and the other problems that the overview lists."""

import pytest

import graft
from graft.api.run_query import FAILING, RunQuery
from graft.api.starts import Start
from graft.ids import hook_id
from graft.service.local import LocalService
from graft.service.maintenance import indexer
from graft.service.queries import run_index
from tests.async_flows.sites import local, steady_clock  # noqa: F401
from tests.support.waiting import until
from tests.support.web_api import as_user, open_api

VALUE = "nodes.a.value = 1\n"
FAILS = "nodes.a.fail = 'no'\n"
CUSTOMER = "params = { customer = { type = 'int' } }\n"


async def bill(api, customer, run_id, *, fails=False, name="invoice", alias=""):
    plan = api.compile(CUSTOMER + (FAILS if fails else VALUE), name).plan
    await api.service.start_run(Start(plan, {"customer": customer}, api.base, run_id, alias=alias))
    await api.engine.wait(run_id)


async def failing(api):
    """Return the failing runs, after checking that the overview and the run list agree."""
    overview = await api.read("/overview")
    listed = [run["run_id"] for run in (await api.read("/runs", where="failing", hooks=True))["items"]]
    assert sorted(run["run_id"] for flow in overview["failing"] for run in flow["runs"]) == sorted(listed)
    assert overview["is_clear"] == (not listed)
    return listed


@pytest.mark.parametrize("is_indexed", [False, True])
async def test_no_success_supersedes_an_unscheduled_failure(api, monkeypatch, is_indexed):
    monkeypatch.setattr("graft.web.routes.overview.SCANNED_RUNS", 2)
    monkeypatch.setattr(run_index, "PAGE_SIZE", 2)
    if is_indexed:
        monkeypatch.setattr(indexer, "MIN_RUNS", 0)
    await bill(api, 1, "earlier")
    for customer in (1, 2, 3):
        await bill(api, customer, f"failed{customer}", fails=True)
    await bill(api, 2, "equal-params")
    await bill(api, 3, "other-alias", alias="three")
    await bill(api, 1, "other-flow", name="refund")
    for customer in (4, 5, 6):
        await bill(api, customer, f"paid{customer}")
    if is_indexed:
        await until(lambda: api.engine.candidates.is_complete)
    assert await failing(api) == ["failed3", "failed2", "failed1"]
    assert len((await api.read("/runs", where="not failing"))["items"]) == 7


@pytest.mark.parametrize("is_indexed", [False, True])
async def test_a_later_run_of_its_schedule_supersedes_a_failure(api, monkeypatch, is_indexed):
    monkeypatch.setattr(indexer, "MIN_RUNS", 0 if is_indexed else indexer.MIN_RUNS)
    await api.schedule("schedules = [{ cron = '0 6 * * *' }]\nnodes.a.wait = 'approval'")
    for day, answer in ((1, "reject"), (3, "reject"), (2, "approve")):
        run_id = f"f@2024-03-0{day}T06:00:00Z"
        await api.post_ok("/schedules/f/backfill", start=f"2024-03-0{day}", end=f"2024-03-0{day}")
        await api.post_ok(f"/runs/{run_id}/{answer}", path="a")
        await api.engine.wait_end(run_id)
    if is_indexed:
        await until(lambda: api.engine.candidates.is_complete)
    assert await failing(api) == ["f@2024-03-03T06:00:00Z"]


@pytest.mark.parametrize("is_indexed", [False, True])
async def test_only_a_success_with_the_same_params_supersedes_a_failure(api, monkeypatch, is_indexed):
    monkeypatch.setattr(indexer, "MIN_RUNS", 0 if is_indexed else indexer.MIN_RUNS)
    await api.schedule(
        "params = { day = { type = 'date' }, region = { default = 'eu' } }\nnodes.a.wait = 'approval'\n"
        "schedules = [{ cron = '0 6,18 * * *', params = { day = '${ schedule.date }' } }]"
    )
    for time, answer in (("01T06", "reject"), ("01T18", "approve"), ("02T18", "reject"), ("03T06", "approve")):
        run_id = f"f@2024-03-{time}:00:00Z"
        await api.post_ok("/schedules/f/backfill", start=f"2024-03-{time}:00", end=f"2024-03-{time}:00")
        await api.post_ok(f"/runs/{run_id}/{answer}", path="a")
        await api.engine.wait_end(run_id)
    if is_indexed:
        await until(lambda: api.engine.candidates.is_complete)
    assert await failing(api) == ["f@2024-03-02T18:00:00Z"]


async def test_a_flood_of_failures_does_not_hide_another_flow(api, monkeypatch):
    for module in ("graft.use_cases.explanations.health", "graft.web.routes.overview"):
        monkeypatch.setattr(f"{module}.MAX_COUNTED_FAILURES", 2)
    monkeypatch.setattr("graft.use_cases.explanations.health.FAILURE_PAGE_SIZE", 3)
    await bill(api, 0, "old", fails=True, name="refund")
    for customer in range(7):
        await bill(api, customer, f"r{customer}", fails=True)
    flows = (await api.read("/overview"))["failing"]
    assert [(flow["name"], flow["failures"], flow["has_more"]) for flow in flows] == [
        ("invoice", 2, True),
        ("refund", 1, False),
    ]


async def test_a_dismissal_is_durable_and_ends_with_a_retry(tmp_path):
    async with open_api(tmp_path) as api:
        for customer in (1, 2):
            await bill(api, customer, f"r{customer}", fails=True)
        await bill(api, 3, "paid")
        assert (await api.post("/runs/r1/dismiss", json={}, headers=as_user("eve", "viewer"))).status_code == 403
        await api.post("/runs/r1/dismiss", json={"reason": "refunded"}, headers=as_user("ann", "author"))
    async with open_api(tmp_path) as api:
        assert await failing(api) == ["r2"]
        result = (await api.post_ok("/bulk/dismiss", run_ids=["r1", "r2", "paid"])).json()
        assert result["succeeded"] == ["r1", "r2"]
        assert "has not failed" in str(result["failed"])
        run = await api.read("/runs/r1")
        assert (run["status"], run["dismissed"]) == ("failed", "by ann: refunded")
        assert await failing(api) == []

        await api.post_ok("/runs/r1/retry")
        await api.engine.wait("r1")
        assert await failing(api) == ["r1"]
        assert (await api.read("/runs/r1"))["dismissed"] == ""


async def test_a_cancelled_run_is_not_failing(api):
    await api.run("nodes.a.wait = 'approval'")
    assert not (await api.read("/overview"))["is_clear"]
    await api.post_ok("/runs/r/cancel")
    await api.engine.wait_end("r")
    assert await failing(api) == []


async def test_a_failed_hook_is_failing(api):
    await api.run(VALUE + "on.success.run = 'exit 1'\n")
    hook = hook_id("r", 1)
    await api.engine.wait_end(hook)
    assert await failing(api) == [hook]
    await api.post_ok("/bulk/dismiss", run_ids=[hook])
    assert await failing(api) == []


@graft.flow
async def declined(customer: str) -> None:
    raise ValueError(customer)


@graft.flow
async def billing(is_caught: bool) -> None:
    await graft.astart(declined, {"customer": "ann"}, id="ignored")
    try:
        await graft.arun(declined, {"customer": "bob"}, id="awaited")
    except Exception:
        if not is_caught:
            raise


@pytest.mark.parametrize(("is_caught", "expected"), [(True, ["ignored"]), (False, ["awaited", "ignored", "r"])])
async def test_a_failure_that_its_starter_handled_is_not_failing(local, is_caught, expected):  # noqa: F811
    await local.start(billing, is_caught=is_caught)
    await until(lambda: not local.runs.live_runs())
    assert [run.run_id async for run in LocalService(local.runs).find(RunQuery(where=FAILING))] == expected
