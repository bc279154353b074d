"""Starts by alias that race with a closing run, and the service's view of runs that wait for each other."""

import pytest
import trio
from attrs import evolve

import graft
from graft.api import operations
from graft.api.starts import Message, Start
from graft.api.wire import pack, unpack
from graft.errors import ErrorCode, GraftError, RunConflict, UnknownRun, UsageError
from graft.plan.deployment import RunRetention
from graft.programs.dag_builder import inspection
from graft.service.local import LocalService
from graft.statuses import FINAL
from graft.use_cases.explanations.explanation import explain_run, explain_step, read_awaited
from graft.use_cases.operations.runs import prune_runs
from graft.use_cases.repairs.parked import parked_steps
from graft_dsl.compiler import compile_documents
from graft_dsl.python.builder import build_object
from tests.async_flows.sites import local, probe, site, steady_clock  # noqa: F401
from tests.support.waiting import until

# ruff: noqa: F811


@graft.task
async def flush(gate: str) -> None:
    if gate:
        await probe.gates[gate].wait()


@graft.flow
async def collector(gate: str = "") -> list:
    items = [await graft.signal("item")]
    await graft.close_signal("item")
    while True:
        try:
            items.append(await graft.signal("item", timeout=0))
        except TimeoutError:
            break
    await flush(gate)
    return items


@graft.flow
async def reopening(is_restarted: bool = False) -> list:
    if is_restarted:
        return [await graft.signal("item")]
    await graft.close_signal("item")
    await flush("restart")
    graft.restart(is_restarted=True)


@graft.flow
async def gate() -> int:
    return await graft.signal("go")


@graft.flow
async def waiter() -> int:
    return await graft.arun(gate, {}, id="gate")


@graft.flow
async def outer() -> int:
    return await graft.arun(waiter, {}, id="waiter")


@graft.flow
async def partner(other: str) -> int:
    await graft.signal("go")
    return await (await graft.aget_run(other)).result()


def start_of(site, flow, **options):
    plan = compile_documents(build_object(flow, site.base, inspection()), site.base, allow_outside=True).plan
    return Start(plan, base=site.base, **options)


async def test_a_sender_waits_for_a_closed_run_without_writing_to_the_log(local):
    service = LocalService(local.runs)
    start = start_of(local, collector, params={"gate": "flush"}, alias="batch")
    first = await service.start_run(evolve(start, message=Message("item", 1, "m1")))
    await local.reach("flush", "running", run_id=first)

    with pytest.raises(RunConflict, match="closed that signal") as closed:
        await service.submit(operations.Signal("@batch", "item", 2))
    with pytest.raises(RunConflict, match="has not finished yet") as late:
        await service.start_run(evolve(start, message=Message("item", 2), wait_seconds=1))
    assert closed.value.code == late.value.code == ErrorCode.SIGNAL_CLOSED
    assert await service.start_run(evolve(start, message=Message("item", 1, "m1"))) == first

    async with trio.open_nursery() as nursery:
        applied = local.node.member.host.driver.applied
        nursery.start_soon(service.start_run, evolve(start, message=Message("item", 2)))
        await trio.testing.wait_all_tasks_blocked()
        assert local.node.member.host.driver.applied == applied
        probe.open("flush")
    second = await service.resolve_alias("batch")
    assert [await local.result(first), await local.result(second)] == [[1], [2]]


async def test_a_restart_lets_a_waiting_sender_through(local):
    service = LocalService(local.runs)
    start = start_of(local, reopening, alias="batch")
    run_id = await service.start_run(start)
    await local.reach("flush", "running", run_id=run_id)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(service.start_run, evolve(start, message=Message("item", 7)))
        await trio.testing.wait_all_tasks_blocked()
        probe.open("restart")
    assert await local.result(run_id) == [7]
    assert len(await service.list()) == 1


async def test_resent_signals_reach_successive_runs_once_across_leader_changes(site):
    start = start_of(site, collector, params={"gate": ""}, alias="batch")
    sent = []
    run_ended = trio.Event()

    async def send(number):
        """Resend until acknowledged, and once more as if the response had been lost."""
        request = evolve(start, run_id=f"for-{number}", message=Message("item", number, f"m{number}"))
        recipients = []
        while len(recipients) < 2:
            nodes = site.cluster.running
            with trio.move_on_after(20):  # The member may be killed meanwhile.
                try:
                    if nodes:
                        recipients.append(await nodes[number % len(nodes)].member.runs.start_run(request))
                        continue
                except UsageError:
                    raise
                except GraftError:
                    pass
                await until(lambda: site.cluster.running)
        assert recipients[0] == recipients[1]
        sent.append(number)

    async def send_all(numbers):
        for number in numbers:
            if number >= 12:  # Otherwise, a slow first run might receive every message.
                await run_ended.wait()
            await send(number)

    async with trio.open_nursery() as nursery:
        for offset in range(3):
            nursery.start_soon(send_all, range(offset, 18, 3))
        await until(lambda: len(sent) >= 5, 600)
        leader = await site.cluster.leader()
        await leader.kill()
        await leader.restart()
        await site.ready()
        await site.runs.fresh()
        await site.result(next(iter(site.runs.runs())).run_id)
        run_ended.set()
    await site.runs.fresh()
    batches = [await site.result(run.run_id) for run in site.runs.runs()]
    assert sorted(number for batch in batches for number in batch) == list(range(18))
    assert len(batches) > 1


async def test_each_namespace_has_its_own_aliases(local):
    default, team = LocalService(local.runs), LocalService(local.runs, namespace="team")
    start = start_of(local, gate, alias="shared")
    own = await team.start_run(start)
    with pytest.raises(UnknownRun):
        await default.summary("@shared")
    with pytest.raises(UsageError, match="outside the namespace"):
        await default.summary("@team^shared")
    assert await default.start_run(start) != own
    run = await team.summary("@shared")
    assert (run.run_id, run.alias) == (own, "shared")


async def test_a_retry_needs_the_alias(local):
    service = LocalService(local.runs)
    start = start_of(local, gate, alias="one")
    first = await service.start_run(start)
    await service.submit(operations.Cancel("@one"))
    await local.end(first)
    second = await service.start_run(start)
    with pytest.raises(RunConflict, match=f"its alias `one` now belongs to run {second}") as refused:
        await service.submit(operations.Retry(first))
    assert refused.value.code == ErrorCode.ALIAS_HELD
    assert "`graft cancel @one`" in refused.value.hint

    await service.submit(operations.Cancel("@one"))
    await local.end(second)
    await service.submit(operations.Retry(first))
    assert await service.resolve_alias("one") == first


async def test_a_full_mailbox_has_a_code(local, monkeypatch):
    monkeypatch.setattr("graft.engine.operations.answers.MAX_BUFFERED", 1)
    service = LocalService(local.runs)
    start = start_of(local, gate, alias="one", message=Message("unread"))
    await service.start_run(start)
    with pytest.raises(RunConflict) as refused:
        await service.start_run(start)
    assert refused.value.code == ErrorCode.MAILBOX_FULL


async def test_a_waiting_run_is_linked_and_explained(local):
    service = LocalService(local.runs)
    await local.start(outer)
    await until(lambda: local.runs.number_of("gate"))
    await local.reach("go", run_id="gate")
    await until(lambda: local.runs.summary("waiter").awaited_run)

    view = await service.get("r")
    assert (view.condition, view.awaited_run, view.steps[-1].other_run) == ("waiting", "waiter", "waiter")
    assert [(run.run_id, run.starter) for run in await service.list()] == [
        ("gate", "waiter"),
        ("waiter", "r"),
        ("r", ""),
    ]
    assert unpack(type(view), pack(view)).templates == view.templates
    assert not parked_steps(view)
    assert not await service.inbox()

    report = explain_run(view, list(await service.events("r")), 0, awaited=await read_awaited(service, view))
    texts = [cause.text for cause in report.causes[-1][1]]
    assert texts == [cause.text for cause in (await explain_step(service, view, "run_waiter")).causes]
    assert "run_gate waits for run gate" in texts[1]
    assert "`graft signal gate go`" in texts[2]


async def test_a_cycle_of_waits_is_explained(local):
    service = LocalService(local.runs)
    for run_id, other in (("a", "b"), ("b", "a")):
        await local.start(partner, run_id, other=other)
    for run_id in "ab":
        await local.runs.signal(run_id, "go")
    await until(lambda: all(local.runs.summary(run_id).awaited_run for run_id in "ab"))
    (causes,) = (await read_awaited(service, await service.get("a"))).values()
    assert causes[-1].text == "these runs wait for each other: a -> b -> a"


async def test_an_awaited_run_is_kept_and_outlives_its_starter(local):
    service = LocalService(local.runs)
    await local.start(outer)
    await until(lambda: local.runs.number_of("waiter") and local.runs.summary("waiter").awaited_run)
    await local.runs.cancel("r")
    await local.end()
    await local.runs.pause("waiter")
    await local.runs.signal("gate", "go", 3)
    await local.end("gate")

    with pytest.raises(RunConflict, match="until run waiter has read its outcome"):
        await service.remove(["r", "gate"])
    notices = []
    assert await prune_runs(service, ["gate", "r"], notices.append) == ["r"]
    assert len(notices) == 1
    pruner = local.node.member.pruner
    pruner.default = RunRetention(age_ms=1)
    await until(lambda: local.runs.wall_time() > local.view("gate").ended_at + 1)
    await pruner.prune()
    assert local.runs.status("gate") in FINAL

    await local.runs.unpause("waiter")
    assert await local.result("waiter") == 3
    assert await service.remove(["gate"]) == ["gate"]
