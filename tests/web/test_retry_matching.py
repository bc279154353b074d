"""The retry of all the runs that match filters."""

from graft.use_cases.bulk import runner as bulk_operations
from tests.support.web_api import as_user

FAILS = "nodes.a.fail = 'no'\n"
EXITS = "nodes.a.run = 'exit 3'\n"
URL = "/bulk/retry-matching"


async def test_the_counted_failures_are_retried_once_although_the_requests_are_repeated(api, monkeypatch):
    monkeypatch.setattr(bulk_operations, "PAGE_SIZE", 2)
    for run_id in "abc":
        error_type = (await api.run(FAILS, run_id)).error_type
    await api.run(EXITS, "other-error")
    await api.run(FAILS, "other-flow", name="g")
    await api.run(FAILS, "dismissed")
    await api.post_ok("/runs/dismissed/dismiss")
    listed = (await api.read("/runs", error_type="exit.3"))["items"]
    assert [(run["run_id"], run["error_type"]) for run in listed] == [("other-error", "exit.3")]

    assert (await api.read("/runs", ran_on="v3"))["items"] == []

    filters = {"name": "f", "error_type": error_type}
    assert (await api.read(URL, **filters, unsuccessful=True))["count"] == 4
    counted = await api.read(URL, **filters)
    assert counted["groups"] == [{"name": "f", "status": "failed", "error_type": error_type, "count": 3}]
    await api.run(FAILS, "later")

    async def retry_all():
        retried = []
        cursor = ""
        while cursor is not None:
            result = (await api.post_ok(URL, **filters, ended_before=counted["ended_before"], cursor=cursor)).json()
            retried += result["succeeded"]
            cursor = result["next_cursor"]
        return sorted(retried)

    assert await retry_all() == ["a", "b", "c"]
    for run_id in "abc":
        await api.engine.wait_end(run_id)
    assert await retry_all() == []


async def test_a_retry_needs_a_role_a_time_limit_and_valid_filters(api):
    await api.run(FAILS)
    viewer = as_user("vic", "viewer")
    body = {"ended_before": (await api.get(URL, headers=viewer)).json()["ended_before"]}
    assert (await api.post(URL, json=body, headers=viewer)).status_code == 403
    for invalid in ({}, body | {"where": "statsu"}, body | {"queue": ""}, body | {"nmae": "g"}):
        assert (await api.post(URL, json=invalid)).status_code in (400, 422), invalid
    assert (await api.service.summary("r")).generation == 1
