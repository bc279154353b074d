"""The state and the messages of an alias, when one of its runs ends."""

import asyncio
from contextlib import suppress
from typing import Annotated

import pytest
import trio

import graft
from graft import Param, flow, signal
from graft.api.starts import Message, Start
from graft.api.validation import validate_params
from graft.engine.commands import SetQuota
from graft.engine.driver.successors import Successors
from graft.engine.operations import handover
from graft.errors import ErrorCode, RunConflict
from graft.plan.deployment import RunRetention
from graft.programs.dag_builder import inspection
from graft.service.maintenance.retention import Pruner
from graft.testing import play
from graft_dsl.compiler import compile_documents
from graft_dsl.python.builder import build_object
from tests.async_flows.sites import local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo, flaky, gated
from tests.async_flows.test_interaction import allow_secret_params
from tests.support.waiting import pause, until

# ruff: noqa: F811


async def send(site, flow, data, *, name="item", is_request=False, **params):
    """Send a message with a start by alias, and return the run that has it. Its data determines its id."""
    plan = compile_documents(build_object(flow, site.base, inspection()), site.base, allow_outside=True).plan
    message = Message(name=name, data=data, id=f"id-{data}", is_request=is_request)
    start = Start(plan, validate_params(plan, params), base=site.base, message=message, alias="one")
    return await site.runs.start_run(start)


async def reply(site, run_id, data):
    await until(lambda: site.runs.interaction.reply(run_id, f"id-{data}").status != "pending")
    return site.runs.interaction.reply(run_id, f"id-{data}").result()


async def ask(site, flow, data):
    return await reply(site, await send(site, flow, data, is_request=True), data)


def notices(site):
    return {item.kind: item.ask for item in site.runs.inbox()}


async def idle(site):
    state = site.node.member.host.engine.state
    await until(lambda: not state.live_runs() and not handover.outstanding(state))


# A failed run


async def count_requests():
    count = 0
    async for request in graft.requests("item", str):
        if request.data == "bad":
            await flaky("write")
        count += 1
        await request.reply(count)


@flow
async def counter():
    await count_requests()


@flow(hold_alias=False)
async def stateless():
    await count_requests()


async def fail_after_reply(site, flow):
    assert await ask(site, flow, "a") == 1
    return (await site.end(await send(site, flow, "bad", is_request=True))).run_id


@flow
async def asks_counter():
    try:
        return await graft.arequest_with_start(counter, "item", "c", alias="one")
    except RunConflict as error:
        return [str(error.code), str(error)]


async def test_starts_are_refused_until_the_failed_run_is_retried(site):
    failed = await fail_after_reply(site, counter)
    await site.crash()
    with pytest.raises(RunConflict, match=failed) as refused:
        await ask(site, counter, "b")
    assert refused.value.code == ErrorCode.ALIAS_FAILED
    code, text = await site.run(asks_counter)
    assert code == ErrorCode.ALIAS_FAILED
    assert f"graft retry {failed}" in text
    assert list(notices(site)) == ["failed_alias"]
    assert await ask(site, counter, "a") == 1

    probe.open("fixed")
    await site.runs.retry(failed)
    assert await ask(site, counter, "b") == 3
    assert notices(site) == {}


@pytest.mark.parametrize("operation", ["dismiss", "remove"])
async def test_a_user_can_free_the_alias_but_retention_cannot(local, operation):
    failed = await fail_after_reply(local, counter)
    pruner = Pruner(local.node.member.host)
    pruner.default = RunRetention(age_ms=1)
    await pause(1)
    await pruner.prune()
    assert local.runs.status(failed) == "failed"
    await (local.runs.dismiss(failed) if operation == "dismiss" else local.runs.remove([failed]))
    assert await ask(local, counter, "b") == 1
    assert notices(local) == {}


async def test_a_flow_can_opt_out(local):
    await fail_after_reply(local, stateless)
    assert await ask(local, stateless, "b") == 1


async def test_a_run_that_has_answered_nothing_frees_the_alias_and_cannot_take_it_from_one_that_has(local):
    first = await send(local, counter, "bad", is_request=True)
    await local.end(first)
    assert await ask(local, counter, "a") == 1
    second = local.runs.resolve_alias("one")
    await local.runs.request(second, "item", "bad")
    await local.end(second)
    with pytest.raises(RunConflict, match=second):
        await local.runs.retry(first)


# Unread messages


@flow
async def reads_one():
    number = await signal("item", returns=int)
    await gated("go")
    await echo(f"read {number}")


def numbers_read():
    return [int(call.split()[1]) for call in probe.calls if str(call).startswith("read ")]


async def test_unread_signals_pass_to_the_next_runs_in_order_and_once(site):
    for number in range(4):
        first = await send(site, reads_one, number)
    await site.runs.signal(first, "item", 99)
    probe.open("go")
    assert (await site.end(first)).unread_signals == ("item",)
    await idle(site)
    await site.runs.remove([first])
    await until(lambda: not site.node.member.host.engine.state.removed)
    for number in range(1, 5):
        await send(site, reads_one, number)
    await idle(site)
    assert numbers_read() == [0, 1, 2, 3, 4]
    assert notices(site) == {}


async def stop_before_handover(site, patch):
    patch.setattr(Successors, "command", lambda self, no: None)
    await send(site, reads_one, 0)
    first = await send(site, reads_one, 1)
    probe.open("go")
    await site.end(first)
    return first


async def test_the_handover_survives_a_crash(site, monkeypatch):
    with monkeypatch.context() as patch:
        first = await stop_before_handover(site, patch)
        with pytest.raises(RunConflict):
            await site.runs.remove([first])
    await site.crash()
    await idle(site)
    assert numbers_read() == [0, 1]


async def test_a_new_message_waits_for_the_handover_and_a_duplicate_command_is_ignored(local, monkeypatch):
    host = local.node.member.host
    with monkeypatch.context() as patch:
        first = await stop_before_handover(local, patch)
    command = Successors(host.engine, host.view, host.values, host.orchestrator.time).command(host.view.run_no(first))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(send, local, reads_one, 2)
        await pause(1)
        await host.submitter.request(command)
    assert (await host.submitter.request(command)).refused == handover.OBSOLETE
    await idle(local)
    assert numbers_read() == [0, 1, 2]


@flow
async def reads_many():
    for _ in range(handover.MAX_READ + 2):
        request = await anext(graft.requests("item", int))
        await request.reply(request.data)
    await gated("go")


async def test_a_run_does_not_keep_track_of_all_that_it_has_read(local):
    for number in range(handover.MAX_READ + 2):
        await ask(local, reads_many, number)
    first = await send(local, reads_many, 99, is_request=True)
    assert len(local.runs.interaction.run(first).alias_messages) < handover.MAX_READ
    probe.open("go")
    assert await reply(local, first, 99) == 99


@flow
async def debounces():
    numbers = [await signal("item")]
    with graft.move_on_after(5):
        numbers.append(await signal("item"))
    return numbers


async def test_a_signal_whose_wait_is_cancelled_as_the_flow_returns_passes_on(local):
    first = await send(local, debounces, 0)
    await local.reach("item_step-2", run_id=first)
    await local.runs.pause(first)
    await pause(6)
    await send(local, debounces, 1)
    await local.runs.unpause(first)
    assert await local.result(first) == [0]
    await until(lambda: local.runs.resolve_alias("one") != first)
    assert await local.result(local.runs.resolve_alias("one")) == [1]


@flow(concurrency={"key": "only", "limit": 1, "when_full": "reject"})
async def measures(token: Annotated[str, Param(secret=True)]):
    request = await anext(graft.requests("item", int))
    await gated("go")
    await request.reply(request.data * len(token))


async def test_the_next_run_has_the_params_and_replies_to_the_sender(local):
    allow_secret_params(local)
    for number in (1, 2, 3):
        first = await send(local, measures, number, is_request=True, token="hunter2")
    probe.open("go")
    assert [await reply(local, first, number) for number in (3, 2, 1)] == [21, 14, 7]
    await local.runs.request(first, "item", 3, "id-3")


@flow
async def doubles_one():
    request = await anext(graft.requests("item", int))
    await graft.sleep(5)
    await request.reply(request.data * 2)


@flow
async def asks_three():
    return await asyncio.gather(*(graft.arequest_with_start(doubles_one, "item", n, alias="one") for n in (1, 2, 3)))


async def test_a_flow_gets_the_replies_of_the_next_runs(site):
    assert await site.run(asks_three) == [2, 4, 6]


def test_messages_pass_on_in_a_simulation():
    played = play(asks_three)
    assert played.result() == [2, 4, 6]
    assert [[reply.result() for reply in run.replies] for run in played.others] == [[2], [4], [6]]


@flow
async def ignores():
    await gated("go")


async def test_a_run_that_reads_nothing_starts_no_other_and_is_listed(local):
    first = await send(local, ignores, 1)
    probe.open("go")
    await idle(local)
    assert local.runs.resolve_alias("one") == first
    assert "signal item (id id-1)" in notices(local)["unread"]
    await local.crash()
    await local.end(await send(local, reads_one, 1))
    assert numbers_read() == [1]
    assert notices(local) == {}


@flow
async def fails_then_drains():
    await gated("go")
    await flaky("write")
    with suppress(TimeoutError):
        while True:
            await echo(f"read {await signal('item', timeout=0)}")


@flow
async def resends(number: int):
    await graft.asignal_with_start(reads_one, "item", number, alias="one", signal_id=f"id-{number}")


async def test_a_retry_reads_only_the_messages_that_were_not_sent_again(local):
    for number in (1, 2, 3):
        first = await send(local, fails_then_drains, number)
    probe.open("go")
    await local.end(first)
    probe.gates.clear()
    await local.run(resends, number=1)
    await local.crash()
    await send(local, reads_one, 2)
    assert notices(local)["unread"].endswith(": signal item (id id-3)")
    probe.open("go", "fixed")
    await idle(local)
    await local.runs.retry(first)
    await idle(local)
    assert numbers_read() == [1, 2, 3]
    assert notices(local) == {}


async def test_messages_are_listed_if_the_next_run_is_refused(local):
    await send(local, reads_one, 0)
    await send(local, reads_one, 1)
    await local.start(counter)
    host = local.node.member.host
    await host.submitter.request(SetQuota("default", max_active_runs=1, **host.stamp()))
    probe.open("go")
    text = (await until(lambda: notices(local)))["unread"]
    assert text.startswith("the next run was not started")
    assert text.endswith("signal item (id id-1)")
