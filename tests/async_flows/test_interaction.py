"""Published state, requests and streams, together with crashes, eviction, retries and restarts."""

import asyncio
from collections import Counter
from dataclasses import dataclass
from typing import Annotated

import pytest
import trio

import graft
from graft import Param, Retry, flow, signal, task
from graft.api.interaction import wait_for_reply, wait_for_state
from graft.async_flows import reactions
from graft.engine.commands import AppendChunks
from graft.engine.driver.orchestrator import Orchestrator
from graft.errors import Rejected, RunConflict, StorageError, UsageError
from graft.security.encryption import SecretCipher
from graft.service.local import LocalService
from tests.async_flows.sites import eviction, local, open_site, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import ShopError, echo, flaky, gated
from tests.support.waiting import until

# ruff: noqa: F811


async def ask(site, name, data=None, id="1"):
    await site.runs.request("r", name, data, id)
    return await reply_to(site, id)


async def reply_to(site, id):
    with trio.fail_after(60):
        return (await wait_for_reply(LocalService(site.runs), "r", id)).result()


async def state_after(site, version):
    with trio.fail_after(60):
        return await wait_for_state(LocalService(site.runs), "r", version)


def allow_secret_params(site):
    for node in site.cluster.running:
        node.member.host.values.cipher = SecretCipher("key")


def stream(site, after=0):
    return [(item.step, item.data or item.kind) for item in site.runs.interaction.stream_page("r", after).items]


# State


@flow
async def stages(lap: int = 0):
    if not lap:
        graft.publish(stage="new", kept=Item("mug", 1))
        await signal("go")
        graft.publish(stage="restarting")
        graft.restart(lap=1)
    await signal("go")
    graft.publish(stage="done")


async def test_state_is_published_once_and_survives_restarts(site, eviction):
    await site.start(stages)
    first = await state_after(site, 0)
    assert (first.fields, first.version) == ({"kept": {"sku": "mug", "count": 1}, "stage": "new"}, 1)
    await site.crash()
    await site.runs.signal("r", "go")
    assert (await state_after(site, 1)).fields["stage"] == "restarting"
    await site.runs.signal("r", "go")
    await site.end()
    last = await state_after(site, 3)
    assert (last.fields, last.version, last.is_finished) == (first.fields | {"stage": "done"}, 3, True)
    with pytest.raises(RunConflict, match="has not reached version 4"):
        await state_after(site, 4)


@flow
async def counts(total: int = 0):
    while True:
        graft.publish(total=total)
        total += await signal("add")
        if total % 4 == 0:
            graft.restart(total=total)


@flow
async def counts_in_a_sub_flow():
    await counts()


async def test_state_reflects_the_start_and_earlier_signals(site):
    await site.start(counts)
    assert (await state_after(site, None)).fields == {"total": 0}
    for total in range(3, 16, 3):
        for _ in range(3):
            await site.runs.signal("r", "add", 1)
        state = await state_after(site, None)
        assert (state.fields, state.is_behind) == ({"total": total}, False)


async def test_state_reflects_a_signal_to_a_sub_flow(local):
    await local.start(counts_in_a_sub_flow)
    await local.reach("counts/add")
    await local.runs.signal("r", "add", 5)
    assert (await state_after(local, None)).fields == {"total": 5}


async def test_state_does_not_wait_for_a_signal_that_the_flow_does_not_want(local):
    await local.start(counts)
    await local.runs.signal("r", "other")
    assert not (await state_after(local, None)).is_behind


async def test_the_state_of_a_paused_run_is_marked_as_behind(local):
    await local.start(counts)
    await local.reach("add")
    await local.runs.pause("r")
    await local.runs.signal("r", "add", 1)
    state = await state_after(local, None)
    assert (state.fields, state.is_behind) == ({"total": 0}, True)


@flow
async def publishes_badly(token: Annotated[str, Param(secret=True)], how: str):
    for value in ("x" * 300_000, object(), float("nan"), graft.secret("TOKEN")):
        with pytest.raises(UsageError):
            graft.publish(value=value)
    request = await anext(graft.requests("ask"))
    if how == "state":
        graft.publish(header=f"Bearer {token}")
    await request.reply([token])


@pytest.mark.parametrize("how", ["state", "reply"])
async def test_secrets_and_invalid_values_are_refused(local, how):
    allow_secret_params(local)
    await local.start(publishes_badly, token="confidential", how=how)
    await local.runs.request("r", "ask", None, "1")
    assert "contains a secret" in (await local.end()).error.title
    assert (await state_after(local, None)).fields == {}
    with pytest.raises(RunConflict, match="ended without replying"):
        await reply_to(local, "1")


# Requests


@dataclass
class Item:
    sku: str
    count: int


@flow
async def cart():
    await signal("open")
    total = 0
    async for request in graft.requests("add", Item):
        if request.data.count < 0:
            await request.reject("no returns")
            continue
        total += request.data.count
        with pytest.raises(UsageError, match="the limit is"):
            await request.reply("x" * (1 << 20))
        await request.reply([request.id, total])
        with pytest.raises(UsageError, match="already answered"):
            await request.reject("twice")


async def test_bad_requests_are_refused_and_the_run_continues(site, eviction):
    await site.start(cart)
    for id, data in enumerate([{"sku": "a", "count": "many"}, 7, {"sku": 1, "count": 1}, {"sku": "a", "count": 2}]):
        await site.runs.request("r", "add", data, f"early-{id}")
    await site.runs.signal("r", "open")
    for id in range(3):
        with pytest.raises(UsageError, match="invalid data for request add"):
            await reply_to(site, f"early-{id}")
    assert await reply_to(site, "early-3") == ["early-3", 2]
    await site.reach("add-5")
    for name, data, id, problem in [
        ("add", {"sku": "a"}, "1", "invalid data for request add"),
        ("add", {"sku": "a" * (1 << 20), "count": 1}, "1", r"the request has \d+ bytes"),
        ("a b", None, "1", "not a valid name"),
        ("add", None, "x" * 201, "at most 200"),
        ("add", {"sku": "b", "count": 2}, "early-3", "a different request"),
        ("other", {"sku": "a", "count": 2}, "early-3", "a different request"),
    ]:
        with pytest.raises(UsageError, match=problem):
            await ask(site, name, data, id)
    with pytest.raises(UsageError, match="cannot start with"):
        await site.runs.signal("r", "request:add", {"sku": "a", "count": 1})
    with pytest.raises(graft.RequestRejected, match="no returns"):
        await ask(site, "add", {"sku": "a", "count": -1}, "2")
    assert await ask(site, "add", {"count": 2, "sku": "a"}, "early-3") == ["early-3", 2]
    assert await ask(site, "add", {"sku": "a", "count": 1}) == ["1", 3]


@flow
async def drops(lap: int = 0):
    request = await anext(graft.requests("ask", str))
    if not lap:
        await gated("restart")
        graft.restart(lap=1)
    await request.reply(request.data)
    await signal("end")


async def test_a_restart_fails_received_requests_and_keeps_buffered_ones(local):
    await local.start(drops)
    for id in "abc":
        await local.runs.request("r", "ask", id, id)
    await local.reach("gated", "running")
    assert [local.runs.interaction.reply("r", id).status for id in "abc"] == ["pending"] * 3
    probe.open("restart")
    with pytest.raises(RunConflict, match="restarted without replying"):
        await reply_to(local, "a")
    assert await reply_to(local, "b") == "b"
    await local.runs.signal("r", "end")
    with pytest.raises(RunConflict, match="ended without replying"):
        await reply_to(local, "c")
    assert await ask(local, "ask", "b", "b") == "b"
    with pytest.raises(RunConflict, match="the run has ended"):
        await ask(local, "ask", "d", "d")


@flow
async def fails_midway():
    first, second = await anext(graft.requests("ask")), await anext(graft.requests("ask"))
    try:
        result = await flaky("paid")
    except ShopError:
        await first.reject("broken")
        raise
    await first.reply(result)
    await second.reply(result)


async def test_a_retry_replies_to_open_requests_and_changes_no_reply(local):
    await local.start(fails_midway)
    await local.runs.request("r", "ask", None, "a")
    with pytest.raises(RunConflict, match="ended without replying"):
        await ask(local, "ask", None, "b")
    probe.open("fixed")
    await local.runs.retry("r")
    assert await ask(local, "ask", None, "b") == "paid"
    with pytest.raises(graft.RequestRejected, match="broken"):
        await ask(local, "ask", None, "a")


@flow
async def races():
    requests = graft.requests("ask", int)
    with graft.move_on_after("1s"):
        await anext(requests)
    await signal("go")
    batch = [await anext(requests) for _ in range(3)]

    async def answer(request):
        await asyncio.sleep(1)
        await request.reply("x" * request.data)

    await asyncio.gather(*map(answer, batch))


async def test_replies_that_exceed_one_activation_are_all_recorded(local, monkeypatch):
    monkeypatch.setattr(reactions, "MAX_REPLY_BYTES", 15)
    await local.start(races)
    await local.reach("go")
    for size in (10, 11, 12):
        await local.runs.request("r", "ask", size, str(size))
    await local.runs.signal("r", "go")
    await local.result()
    assert [len(await reply_to(local, str(size))) for size in (10, 11, 12)] == [10, 11, 12]


@flow
async def ledger():
    handled = []
    async for request in graft.requests("add", int):
        if request.data < 0:
            return handled
        handled.append(request.data)
        await request.reply([request.data, len(handled)])


@pytest.mark.release
@pytest.mark.slow
async def test_500_concurrent_requests_with_duplicates_survive_a_leader_kill(tmp_path, monkeypatch, steady_clock):
    replies = []

    async def call(number, turn):
        """Repeat a request on the next member when its own has failed, like `graft.Client`."""
        while True:
            nodes, turn = site.cluster.running, turn + 1
            runs = nodes[turn % len(nodes)].member.runs
            try:
                await runs.request("r", "add", number, str(number))
                reply = await LocalService(runs).reply("r", str(number), 5)
            except Rejected, StorageError:  # the member has died
                continue
            if reply.status != "pending":
                replies.append((number, *reply.result()))
                if len(replies) == 150:
                    leader.crash()
                return

    async with open_site(tmp_path, "abc", monkeypatch, steady_clock, checks=False) as site:
        await site.start(ledger)
        await site.cluster.settled()
        leader = await site.cluster.leader()
        async with trio.open_nursery() as nursery:
            for turn, number in enumerate([*range(500), *range(0, 500, 5)]):
                nursery.start_soon(call, number, turn)
        await site.runs.request("r", "add", -1)
        handled = await site.result()
        assert not leader.is_running
    assert Counter(handled) == Counter(range(500))
    assert len(replies) == 600
    assert all(number == echoed == handled[position - 1] for number, echoed, position in replies)


# Streams


@task(retry=Retry(2, initial="1ms"))
def stutter(ctx):
    ctx.emit(f"try {ctx.attempt}")
    if ctx.attempt == 1:
        raise ShopError
    for chunk in ("x" * 70_000, object(), "\ud800"):
        with pytest.raises(UsageError):
            ctx.emit(chunk)
    ctx.emit(Item("mug", 1))


@task
async def leak(ctx, token):
    ctx.emit(f"Bearer {token}")
    await trio.lowlevel.checkpoint()


@flow
async def talks(token: Annotated[str, Param(secret=True)]):
    await stutter()
    await leak(token)
    await graft.step("inline", lambda ctx: ctx.emit("closure"))
    await flaky("last")


async def test_a_retried_step_resets_its_chunks(site):
    allow_secret_params(site)
    await site.fail(talks, token="confidential")
    before = [("stutter", chunk) for chunk in ("try 1", "reset", "try 2", {"sku": "mug", "count": 1})]
    before += [("leak", "Bearer ***"), ("inline", "closure")]
    assert stream(site) == before
    assert stream(site, 3) == before[3:]
    probe.open("fixed")
    await site.runs.retry("r", "inline")
    await site.result()
    assert stream(site, len(before)) == [("inline", "reset"), ("inline", "closure")]


@task
async def recite(ctx, count: int):
    for number in range(count):
        ctx.emit(f"{number} ")
        if number == count // 2:
            await probe.gates["rest"].wait()


@flow
async def recital(count: int, voices: int = 1):
    await echo("first")
    await recite.map([count] * voices)


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["leader", "worker"])
async def test_a_reader_resumes_from_its_offset_after_a_failover(tmp_path, monkeypatch, steady_clock, victim):
    async with open_site(tmp_path, "abc", monkeypatch, steady_clock) as site:
        await site.start(recital, count=10)
        leader = await site.cluster.leader()
        items = list((await LocalService(leader.member.runs).stream_page("r", 0, 30)).items)
        assert len(items) == 6
        worker = await until(lambda: next((node for node in site.cluster.running if node.member.host.running), None))
        await (killed := leader if victim == "leader" else worker).kill()
        probe.open("rest")
        while not (page := await LocalService(site.runs).stream_page("r", len(items), 30)).is_last:
            items += page.items
        items += page.items
    assert [item.offset for item in items] == list(range(1, len(items) + 1))
    kinds = [item.kind for item in items]
    assert kinds == ["chunk"] * 6 + ["reset"] + ["chunk"] * 10 if killed is worker else kinds == ["chunk"] * 10
    assert "".join(item.data for item in items[-10:]) == "0 1 2 3 4 5 6 7 8 9 "


async def test_chunks_share_log_entries_and_are_removed_with_their_run(local, monkeypatch):
    commands, apply = [], Orchestrator.apply
    monkeypatch.setattr(Orchestrator, "apply", lambda *args: (commands.append(args[2]), apply(*args))[1])
    probe.open("rest")
    await local.run(recital, count=500, voices=5)
    appends = [command for command in commands if isinstance(command, AppendChunks)]
    assert len(appends) <= 5
    host, items = local.node.member.host, []
    while not (page := local.runs.interaction.stream_page("r", len(items))).is_last:
        assert len(page.items) == 1000
        items += page.items
    assert [item.data for item in [*items, *page.items] if item.step == "recite-3"] == [f"{n} " for n in range(500)]
    await host.propose(appends[0])
    assert local.runs.interaction.stream_page("r", 0).end == 2500
    number = local.runs.number_of("r")
    await local.runs.remove(["r"])
    await until(lambda: not host.view.scan_run("values", number))
