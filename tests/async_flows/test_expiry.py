"""Expiry of what `graft.restart()` leaves behind."""

import os
import random
from collections import Counter
from contextlib import suppress

import pytest

import graft
from graft import flow, signal, task
from graft.api.inspection import RequestQuery
from graft.engine import records
from graft.engine.census import Census
from graft.engine.commands import AddLogChunks
from graft.engine.driver.state import old_histories
from graft.errors import RunConflict, UsageError
from graft.service.local import LocalService
from graft.service.maintenance import payload_expiry
from graft.service.maintenance.payload_expiry import VARIABLE, local_retention_ms
from graft.storage.space import Level
from graft.worker.logs.store import LogStore
from tests.async_flows.sites import eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import ShopError, echo
from tests.async_flows.test_interaction import ask, stream
from tests.support.waiting import never, pause, until

# ruff: noqa: F811


@task
def speak(ctx, word):
    ctx.emit(word)


@task
def refuse():
    raise ShopError("no")


@flow
async def helper(word):
    with suppress(ShopError):
        await refuse()
    await speak(word)


@flow
async def desk(served: int = 0):
    request = await anext(graft.requests("say"))
    if request.data == "stop":
        await request.reply(served)
        return served
    if request.data == "fail" and not probe.values.get("is_fixed"):
        raise ShopError("asked to")
    await helper(request.data)
    await request.reply(request.data)
    graft.restart(served=served + 1)


@flow
async def office():
    kept = await signal("kept")
    await echo("before")
    return [kept, await desk()]


async def leader_of(site):
    return (await site.cluster.leader()).member


async def serve(site, *words):
    for word in words:
        member = await leader_of(site)
        count = member.host.values.run(1).old_histories
        assert await ask(site, "say", word, word) == word
        await until(lambda: member.host.values.run(1).old_histories > count)  # noqa: B023


async def expire(site):
    member = await leader_of(site)
    await member.expiry.expire(member.host.orchestrator.time.clock())
    await site.cluster.settled()


def rows(site):
    """Count the run's rows by table, and those of `values` by slot."""
    view = site.node.member.host.view
    counts = Counter(key[-1] for key, _ in view.scan_run("values", 1))
    return counts + Counter({table: len(view.scan_run(table, 1)) for table in ("events", "steps", "scopes")})


def event_paths(site):
    return {event.path for event in site.runs.events("r")}


async def test_a_pass_does_not_make_the_engine_maintain_its_census(local, monkeypatch):
    await local.start(desk)
    await serve(local, "a", "b")
    with monkeypatch.context() as patch:
        patch.delattr(Census, "groups")
        await expire(local)
    assert (await leader_of(local)).host.values.run(1).expired_histories


async def test_the_list_of_requests_reports_that_older_ones_have_expired(site):
    await site.start(desk)
    await serve(site, "a", "b")
    page = await LocalService(site.runs).inspect(RequestQuery("r"))
    assert ([request.id for request in page.requests], page.has_expired) == (["b", "a"], False)
    await expire(site)
    await serve(site, "c")
    page = await LocalService(site.runs).inspect(RequestQuery("r"))
    assert ([request.id for request in page.requests], page.has_expired) == (["c"], True)


@pytest.mark.parametrize("entry", [desk, office])
async def test_only_ids_accumulate_across_restarts(site, entry):
    await site.start(entry)
    if entry is office:
        await site.runs.signal("r", "kept", "still here")
    await serve(site, "a", "b")
    await expire(site)
    before = rows(site)
    await serve(site, "c", "d", "e")
    await expire(site)
    assert rows(site) - before == {records.ANSWER: 3}
    assert not any("helper" in path for path in event_paths(site))
    assert entry is desk or {"kept", "echo", "desk"} <= event_paths(site)
    await site.crash()
    assert await ask(site, "say", "stop", "stop") == 5
    assert await site.result() == (5 if entry is desk else ["still here", 5])
    await site.runs.remove(["r"])
    await (await leader_of(site)).sweeper.wait_swept()
    await site.cluster.settled()
    assert not site.node.member.host.view.scan("keys", records.run_key(1), records.run_key(2))


async def test_an_expired_request_raises_and_is_not_delivered_again(site, eviction):
    await site.start(desk)
    await serve(site, "old")
    await expire(site)
    await serve(site, "new")
    await site.crash()
    for data in ("old", "other"):
        with pytest.raises(RunConflict, match="received the request old before it restarted, and the reply has exp"):
            await site.runs.request("r", "say", data, "old")
    with pytest.raises(RunConflict, match="has expired"):
        site.runs.interaction.reply("r", "old")
    assert await ask(site, "say", "new", "new") == "new"
    assert await ask(site, "say", "stop", "stop") == 2


@flow
async def collector(received: list):
    if len(received) == 2:
        await signal("go")
        return [*received, await signal("item")]
    graft.restart(received=[*received, await signal("item")])


async def test_unread_signals_do_not_expire_and_expired_ones_stay_duplicates(local):
    await local.start(collector, received=[])
    for item in "abc":
        await local.runs.signal("r", "item", item, item)
    await local.reach("go@3")
    await expire(local)
    await local.runs.signal("r", "item", "a", "a")
    assert len(local.node.member.host.values.run(1).buffered_answers) == 1
    await local.runs.signal("r", "go")
    assert await local.result() == ["a", "b", "c"]


async def test_a_stream_shows_where_it_has_expired(local):
    await local.start(desk)
    await serve(local, "a", "b")
    await expire(local)
    await serve(local, "c")
    page = local.runs.interaction.stream_page("r", 0)
    assert [(item.offset, item.kind, item.step) for item in page.items] == [(2, "reset", "")]
    assert stream(local, page.next_after(0)) == [("helper@3/speak", "c")]
    with pytest.raises(RunConflict, match="has expired up to offset 2, so it cannot resume after 1"):
        stream(local, 1)


async def test_a_run_can_be_retried_after_its_old_histories_have_expired(local):
    await local.start(desk)
    await serve(local, "a")
    await expire(local)
    await local.runs.request("r", "say", "fail", "fail")
    assert (await local.end()).status == "failed"
    probe.values["is_fixed"] = True
    await local.runs.retry("r")
    await serve(local, "fail")
    await expire(local)
    assert await ask(local, "say", "stop", "stop") == 2
    assert event_paths(local) == {"", "flow", "say@3"}


@flow
async def hasty(lap: int = 0):
    if lap == 2:
        await signal("go")
        raise ShopError("closed")
    with graft.move_on_after(1):
        await booking(lap)
    with suppress(ShopError):
        await refuse()
    graft.restart(lap=lap + 1)


@flow
async def booking(lap):
    await echo(lap).undo(echo, "undone")
    await signal("never")


async def test_undo_steps_and_handled_failures_expire(local):
    await local.start(hasty)
    await local.reach("go@3")
    assert any("undo" in path for path in event_paths(local))
    await expire(local)
    await local.crash()
    await local.runs.signal("r", "go")
    assert "closed" in (await local.end()).error.title
    assert event_paths(local) == {"", "flow", "go@3"}
    assert not rows(local)[records.DROPPED]


@pytest.mark.release
async def test_payloads_expire_on_time_or_when_the_store_is_nearly_full(local, monkeypatch):
    monkeypatch.setattr(payload_expiry, "INTERVAL_SECONDS", 0)
    monkeypatch.setattr(payload_expiry, "GRACE_MS", 0)
    member = await leader_of(local)
    run = member.host.values.run(member.runs.number_of(await local.start(desk)))
    member.expiry.retention_ms = 3000
    await serve(local, "a")
    await pause(1.5)
    assert await ask(local, "say", "a", "a") == "a"
    await until(lambda: run.expired_histories == 1)
    member.expiry.retention_ms = 0
    await serve(local, "b")
    monkeypatch.setattr(type(member.space), "level", Level.WARNING)
    await never(lambda: run.expired_histories == 2, 2.5)
    member.expiry.retention_ms = 1 << 40
    await until(lambda: run.expired_histories == 2)


async def test_only_the_old_logs_of_deleted_steps_are_deleted(local, tmp_path):
    member = await leader_of(local)
    logs = member.expiry._logs = LogStore(tmp_path / "logs")
    await local.start(desk)
    await member.host.propose(AddLogChunks((("r", 1, b"old"),)))
    await serve(local, "a")
    await member.host.propose(AddLogChunks((("r", 1, b"new"),)))
    await expire(local)
    assert member.host.view.log_chunks(1) == [b"new"]
    await serve(local, "b")
    expired_at = member.host.values.run(1).logs_expired_at / 1000
    for path, age in {"flow": 1, "helper/speak": 1, "helper@2/speak": -1}.items():
        writer = logs.open_writer("r", path, 1)
        writer.note("text")
        writer.close()
        os.utime(logs.file("r", path), (expired_at - age, expired_at - age))
    await member.expiry.delete_logs()
    assert logs.paths("r") == ["flow", "helper@2/speak"]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(1, 6))])
async def test_expiry_can_stop_after_any_command(site, monkeypatch, seed):
    """The run keeps working, and every event that remains can be read."""
    monkeypatch.setattr(old_histories, "BATCH_SIZE", 5)
    rng = random.Random(seed)
    await site.start(office)
    await site.runs.signal("r", "kept", 1)
    for word in "abcde":
        await serve(site, word)
        host = (await leader_of(site)).host
        run = host.values.run(1)
        histories = old_histories.due_histories(host.view, run, host.orchestrator.time.clock())
        for command in old_histories.expiry_commands(host.view, run, histories):
            assert not (await host.propose(command)).refused
            assert "desk" in event_paths(site)
            if rng.random() < 0.2:
                break
        if rng.random() < 0.4:
            await site.crash()
    await expire(site)
    assert not rows(site)[records.OLD_HISTORY] + rows(site)[records.DROPPED] + rows(site)[records.REPLY]
    assert await ask(site, "say", "stop", "stop") == 5
    assert await site.result() == [1, 5]


def test_local_runs_take_the_retention_from_the_variable():
    assert local_retention_ms({}) == 7 * 86_400_000
    assert local_retention_ms({VARIABLE: "1h"}) == 3_600_000
    with pytest.raises(UsageError, match=f"{VARIABLE} is not a duration"):
        local_retention_ms({VARIABLE: "soon"})
