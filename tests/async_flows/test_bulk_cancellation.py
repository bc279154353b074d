"""The cancellation of many runs while they start, move on and await each other."""

import pytest

import graft
from graft import flow, signal
from graft.api.run_query import RunQuery
from graft.errors import Unreachable
from graft.service.local import LocalService
from graft.use_cases.bulk import runner as bulk_operations
from graft.use_cases.bulk.actions import cancel_action
from graft.use_cases.bulk.runner import BulkOperation, select_runs
from graft.use_cases.explanations.run_filter import parse_filter
from tests.async_flows.sites import local, steady_clock  # noqa: F401
from tests.support.waiting import until

# ruff: noqa: F811


class RemoteService(LocalService):
    """A service whose connection breaks once, at the run `breaks_at`."""

    is_remote = True
    breaks_at = ""

    async def submit(self, operation):
        if operation.run_id == self.breaks_at:
            self.breaks_at = ""
            raise Unreachable("the connection broke", address="", sent=False)
        await super().submit(operation)


@flow
async def job():
    await signal("first")
    await signal("second")


@flow
async def parent():
    try:
        await graft.arun(job, id="child")
    except graft.RunFailed:
        await graft.arun(job, id="replacement")


async def until_waiting(service, run_id, text):
    async def is_waiting():
        return text in ((await service.summary(run_id)).waiting or "")

    await until(is_waiting)


async def test_only_previewed_runs_that_still_match_are_cancelled_despite_a_lost_connection(local, monkeypatch):
    monkeypatch.setattr(bulk_operations, "PAGE_SIZE", 2)
    service = RemoteService(local.runs, user="ann")
    for run_id in "abcde":
        await local.start(job, run_id)
        await until_waiting(service, run_id, "first")
    selection = await select_runs(service, cancel_action(""), RunQuery(where=parse_filter("'first' in waiting")))
    await local.start(job, "later")
    await local.runs.signal("d", "first")
    await until_waiting(service, "later", "first")
    await until_waiting(service, "d", "second")

    results = []
    cancellation = BulkOperation(selection)
    service.breaks_at = "b"
    with pytest.raises(Unreachable):
        await cancellation.apply(service, results.append)
    await cancellation.apply(service, results.append)
    assert [result.outcome for result in sorted(results)] == ["done"] * 3 + ["skipped", "done"]
    assert [run.status for run in await cancellation.wait_for_local_runs(service)] == ["cancelled"] * 4
    assert [run.run_id for run in await service.live()] == ["later", "d"]


async def test_a_parent_is_cancelled_before_it_can_replace_its_child(local, monkeypatch):
    monkeypatch.setattr(bulk_operations, "PAGE_SIZE", 1)
    service = RemoteService(local.runs, user="ann")
    await local.start(parent)
    await until_waiting(service, "r", "child/")
    results = []
    await BulkOperation(await select_runs(service, cancel_action(""), RunQuery())).apply(service, results.append)
    await until(lambda: local.runs.status("r") == local.runs.status("child") == "cancelled")
    assert [result.run_id for result in results] == ["r", "child"]
    assert [run.status for run in await service.list()] == ["cancelled"] * 2
