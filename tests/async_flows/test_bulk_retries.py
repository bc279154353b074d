"""The retry, pause and dismissal of many runs while they change, fail again and await each other."""

from contextlib import suppress

import pytest
import trio

import graft
from graft import flow, signal, task
from graft.api.operations import Dismiss, Retry
from graft.api.repairs import StaleCheck
from graft.api.run_query import RunQuery
from graft.errors import Denied, RunConflict, Unreachable
from graft.service.local import LocalService
from graft.use_cases.bulk import runner as bulk_operations
from graft.use_cases.bulk.actions import dismiss_action, pause_action, retry_action, unpause_action
from graft.use_cases.bulk.runner import BulkOperation, select_runs
from graft.use_cases.repairs.planner import Planner
from tests.async_flows.sites import local, probe, steady_clock  # noqa: F401
from tests.support.waiting import until

# ruff: noqa: F811


@task
async def work(name: str) -> None:
    probe.calls.append(name)
    if not probe.values.get("fixed"):
        raise KeyError(name)


@flow
async def job(name: str):
    await work(name)


@flow
async def family():
    await graft.astart(job, {"name": "detached"}, id="detached")
    await graft.arun(job, {"name": "awaited"}, id="awaited")


@flow
async def listener():
    await signal("go")


@flow(on_error="park")
async def entity():
    await work("entity")


def retry(**options):
    return retry_action("", Planner(StaleCheck()), **options)


async def outcomes(service, selection):
    results = []
    await BulkOperation(selection).apply(service, results.append)
    assert len(results) == len(selection.runs)
    return {result.run_id: result.outcome for result in results}


async def fail_jobs(site, names):
    for name in names:
        await site.fail(job, name, name=name)


class Intercepted(LocalService):
    """A service that awaits `before` and `after` around each operation."""

    async def before(self, run_id):
        pass

    async def after(self, run_id):
        pass

    async def submit(self, operation):
        await self.before(operation.run_id)
        await super().submit(operation)
        await self.after(operation.run_id)


async def test_a_run_that_fails_again_is_retried_once_despite_a_lost_response(local, monkeypatch):
    monkeypatch.setattr(bulk_operations, "PAGE_SIZE", 2)
    service = Intercepted(local.runs)
    await fail_jobs(local, "abcde")
    operation = BulkOperation(await select_runs(service, retry(), RunQuery()))
    await fail_jobs(local, ["later"])

    async def fail_again(run_id):
        await local.end(run_id)
        if run_id == "c":
            raise Unreachable("the connection broke", address="", sent=True)

    service.after = fail_again
    results = []
    with pytest.raises(Unreachable):
        await operation.apply(service, results.append)
    await operation.apply(service, results.append)
    assert results[0].run_id == "a"
    assert sorted(result.run_id for result in results) == list("abcde")
    assert sorted(probe.calls) == [*"aabbccddee", "later"]


@pytest.mark.parametrize("action", [retry(), dismiss_action("", live=False)], ids=lambda action: action.verb)
async def test_a_failure_that_was_not_previewed_is_spared(local, action):
    service = Intercepted(local.runs)
    await fail_jobs(local, ["early", "late", "dismissed", "same"])
    selection = await select_runs(service, action, RunQuery())

    async def retry_first(run_id):
        if run_id in ("early", "late"):
            await local.runs.retry(run_id)
            await local.end(run_id)

    await retry_first("early")
    await local.runs.dismiss("dismissed")
    # This one changes after its page has been matched again.
    service.before = retry_first
    skipped = dict.fromkeys(["early", "late", "dismissed"], "skipped")
    assert await outcomes(service, selection) == skipped | {"same": "done"}
    assert [(local.view(name).generation, local.view(name).dismissed) for name in ("early", "late")] == [(2, "")] * 2
    with pytest.raises(RunConflict, match="generation 2, not 1"):
        await LocalService(local.runs).submit(Retry("late", generation=1))


@task
async def book() -> None:
    raise TimeoutError


@flow
async def doubtful():
    for name in ("first", "second"):
        with suppress(TimeoutError):
            await book().undo(work, "refund")
        await signal(name)
    raise KeyError


@pytest.mark.parametrize("news", ["notice", "failure"])
async def test_a_dismissal_spares_a_newer_problem_of_the_same_generation(local, news):
    service = Intercepted(local.runs)
    await local.start(doubtful)
    await local.reach("first")

    async def advance(run_id="r"):
        if "second" in local.statuses():
            await local.runs.signal("r", "second", None)
            await local.end()
        else:
            await local.runs.signal("r", "first", None)
            await local.reach("second")

    if news == "failure":
        await advance()
    seen = next(item for item in await service.inbox("r") if item.is_notice)
    selection = await select_runs(service, dismiss_action("", live=True), RunQuery())
    service.before = advance
    assert await outcomes(service, selection) == {"r": "skipped"}
    assert (len(local.view().notices), local.view().dismissed) == (2, "")

    service = LocalService(local.runs)
    with pytest.raises(RunConflict, match="has changed since you saw it"):
        await service.submit(Dismiss("r", problems_digest=seen.problems_digest))
    await service.submit(Dismiss("r", problems_digest=local.view().problems_digest))
    assert (local.view().notices, bool(local.view().dismissed)) == ((), news == "failure")


async def test_settled_runs_are_retried_only_on_request(local):
    service = LocalService(local.runs)
    await fail_jobs(local, ["failing", "dismissed"])
    await local.runs.dismiss("dismissed")
    await local.runs.cancel(await local.start(listener, "cancelled"))
    await local.end("cancelled")
    await local.start(listener, "waiting")
    await local.start(entity, "parked")
    await until(lambda: local.runs.summary("parked").is_parked)

    async def select(**options):
        return await select_runs(service, retry(**options), RunQuery())

    assert list((await select()).runs) == ["failing"]
    assert list((await select(unsuccessful=True)).runs) == ["cancelled", "dismissed", "failing"]
    probe.values["fixed"] = True
    assert await outcomes(service, await select(live=True)) == {"parked": "done"}
    await local.result("parked")


async def test_an_awaited_child_is_retried_by_its_parent(local):
    service = LocalService(local.runs)
    await local.fail(family)
    await local.end("detached")
    probe.values["fixed"] = True
    only_child = await select_runs(service, retry(), RunQuery(prefix="awaited"))
    assert await outcomes(service, only_child) == {"awaited": "left_to_starter"}
    selection = await select_runs(service, retry(), RunQuery())
    assert await outcomes(service, selection) == {"r": "done", "awaited": "left_to_starter", "detached": "done"}
    # The child stays failed until its parent awaits it again, so the parent must be waited for first.
    for run_id in ("r", "awaited", "detached"):
        await local.result(run_id)
    assert sorted(probe.calls) == ["awaited"] * 2 + ["detached"] * 2


async def test_a_pause_that_was_not_previewed_stays(local):
    service = LocalService(local.runs)
    for run_id in "ab":
        await local.start(listener, run_id)
    assert set((await outcomes(service, await select_runs(service, pause_action(""), RunQuery()))).values()) == {"done"}
    assert not (await select_runs(service, pause_action(""), RunQuery())).runs
    assert not (await select_runs(service, unpause_action("", reviewed=True), RunQuery())).runs
    selection = await select_runs(service, unpause_action("", reviewed=False), RunQuery())
    await local.runs.unpause("b")
    await local.runs.pause("b", "under investigation")
    assert await outcomes(service, selection) == {"a": "done", "b": "skipped"}


async def test_each_round_is_followed_by_an_equal_rest(local, monkeypatch):
    monkeypatch.setattr(bulk_operations, "ROUND_SIZE", 2)
    service = Intercepted(local.runs)
    await fail_jobs(local, "abc")
    times = {}

    async def take_time(run_id):
        times[run_id] = trio.current_time()
        await trio.sleep_until(times[run_id] + 0.1)

    service.before = take_time
    await outcomes(service, await select_runs(service, dismiss_action("", live=False), RunQuery()))
    assert times["c"] - max(times["a"], times["b"]) >= 0.2


async def test_a_denial_stops_the_work_only_if_it_covers_every_run(local):
    service = Intercepted(local.runs)
    await fail_jobs(local, "ab")
    selection = await select_runs(service, retry(), RunQuery())
    denied = {"a", "b"}

    async def deny(run_id):
        if run_id in denied:
            raise Denied("not allowed", reason="role")

    service.before = deny
    with pytest.raises(Denied):
        await outcomes(service, selection)
    denied.remove("b")
    assert await outcomes(service, selection) == {"a": "refused", "b": "done"}
