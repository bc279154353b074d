"""Workers on one member: sharing the work, leaving, being lost, and doing without its disk."""

import hashlib
import os
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from graft.api.deployments import Deploy
from graft.apps import attachment, files
from graft.dispatch.apps.workers import AppWorkers
from graft.engine.commands import CLUSTER_VERSION, AttemptSettled, RegisterMember, UpgradeRun
from graft.engine.driver.trials import find_conflict
from graft.errors import Denied, UsageError
from graft.plan import Node
from graft.plan.apps import NO_WORKER
from graft.plan.codec import ADDED_FIELDS
from graft.transport.channel import open_channel
from graft.transport.proto import graft_pb2 as pb
from graft.worker.assignment import Outcome
from graft.worker.hosts import app_wire, wire
from tests.apps.attached import (
    finished,
    open_standalone,
    open_workers,
    quick_heartbeats,  # noqa: F401
    result_of,
    step_of,
)
from tests.apps.depot import app, fresh_world, named, world  # noqa: F401
from tests.member.server.harness import lazy_hosts, steady_members  # noqa: F401
from tests.support.matrices import release_except
from tests.support.network import open_proxy
from tests.support.servers import plan_of
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.teams import open_teams
from tests.support.waiting import never, until

MIB = 1 << 20


@asynccontextmanager
async def open_site(directory):
    async with open_standalone(directory) as member, open_workers(app, directory) as workers:
        try:
            yield member, member.client, workers
        finally:
            world.may_return.set()


def recorded_losses(member):
    """Return a list that collects the error type of each lost attempt."""
    losses = []
    submit = member.engine.host.submitter.submit

    def record(command):
        if isinstance(command, AttemptSettled) and command.status == "lost":
            losses.append(command.error.type)
        submit(command)

    member.engine.host.submitter.submit = record
    return losses


async def has_status(client, run_id, path, status):
    step = await step_of(client, run_id, path)
    return step is not None and step.status == status


# Sharing the work


async def test_workers_share_the_steps_within_their_capacity(tmp_path):
    async with open_site(tmp_path) as (member, client, workers):
        await workers.start(member.connect(), max_steps=1, around_step=named("small"))
        await workers.start(member.connect(), max_steps=2, around_step=named("big"))
        runs = [await client.start_flow("held") for _ in range(5)]
        await until(lambda: len(world.steps) == 3)
        await never(lambda: len(world.steps) > 3, 0.1)
        assert sorted(name for name, _ in world.steps) == ["big", "big", "small"]
        attached = member.engine.host.attached_workers()
        assert [(worker.app, worker.release, worker.pid) for worker in attached] == 2 * [("depot", "r1", os.getpid())]
        assert [worker.capacity for worker in attached] == [1, 2]
        world.go.set()
        assert [await result_of(client, run) for run in runs] == 5 * [1]


async def test_a_flow_stays_with_the_worker_that_has_its_coroutine(tmp_path):
    async with open_site(tmp_path) as (member, client, workers):
        await workers.start(member.connect(), around_step=named("a"))
        await workers.start(member.connect(), around_step=named("b"))
        assert await result_of(client, await client.start_flow("chain", {"length": 6})) == 64
        assert world.events == ["flow began"]
        assert len({name for name, _ in world.steps}) == 1


async def test_an_upgrade_is_tried_on_a_worker_of_its_release(tmp_path):
    async with open_site(tmp_path) as (member, client, workers):
        await workers.start(member.connect())
        run_id = await client.start_flow("held")
        await until(lambda: world.events)
        host = member.engine.host
        (run,) = host.engine.state.live_runs()
        plan = (await client.get(run_id)).plan
        command = UpgradeRun(run.no, run.plan, run.generation, b"{}")
        assert await find_conflict(host, plan, command) is None
        conflict = await find_conflict(host, plan, replace(command, base="app:depot/r2"))
        assert "no worker of the release r2 of depot" in conflict.title


async def test_logs_chunks_and_heartbeats_arrive_while_the_step_runs(tmp_path, monkeypatch):
    monkeypatch.setenv("DEPOT_TOKEN", "a-long-secret")
    async with open_teams(tmp_path, **{"encryption.key": "k" * 32}) as teams, open_workers(app, tmp_path) as workers:
        await workers.start(partial(teams.client, "red-author", "red"))
        async with teams.client("red-operator", "red") as client:
            run_id = await client.start_flow("narrated")

            async def log():
                text = " ".join([line.text async for line in client.logs(run_id)])
                return "halfway" in text and text

            text = await until(log)
            assert "the token is" in text
            assert "a-long-secret" not in text
            assert [note.text for note in await until(lambda: client.progress(run_id))] == ["3 of 6"]

            async def chunks():
                return (await client.stream_page(run_id)).items

            assert len(await until(chunks)) == 1
            (file,) = (tmp_path / "a" / "logs").rglob("*.log")
            assert b"halfway" not in file.read_bytes()


# Refusals


async def test_a_worker_needs_the_author_role_and_is_audited(tmp_path):
    async with open_teams(tmp_path) as teams, open_workers(app, tmp_path) as workers:
        for certificate in ("red-viewer", "blue-author"):
            with pytest.raises(Denied, match="Workflows/Attach"):
                await workers.start(partial(teams.client, certificate, "red"))
        await workers.start(partial(teams.client, "red-author", "red"), around_step=named("red"))
        await workers.start(partial(teams.client, "blue-author", "blue"), around_step=named("blue"))
        async with teams.client("blue-author", "blue") as client:
            assert await result_of(client, await client.start_flow("chain")) == 8
        assert {name for name, _ in world.steps} == {"blue"}
        records = [record for record in teams.audited if record.outcome == "succeeded" and "Attach" in record.method]
        assert [(record.namespace, record.target, record.text) for record in records] == [
            ("red", "depot", "Attach version=r1"),
            ("blue", "depot", "Attach version=r1"),
        ]


async def test_a_flow_that_is_deployed_otherwise_is_refused(tmp_path):
    async with open_site(tmp_path) as (member, client, workers):
        await client.deploy(Deploy(plan_of("graft = 1\nname = 'held'\nnodes.a.value = 1"), str(tmp_path)))
        with pytest.raises(UsageError, match="a flow named held is already deployed"):
            await workers.start(member.connect())
        assert not member.engine.host.attached_workers()


@pytest.mark.parametrize(
    "message",
    [
        wire.Settled(7, Outcome("succeeded", b"1")),
        app_wire.Log(7, b"text\n"),
        app_wire.Upload(7, "0" * 64, b""),
        app_wire.Claim(7),
    ],
    ids=["outcome", "log", "upload", "claim"],
)
async def test_a_worker_cannot_report_on_an_attempt_that_it_was_not_given(tmp_path, message):
    async def requests():
        yield pb.AttachRequest(protocol=app_wire.VERSION, name="other", version="1", max_steps=1)
        yield pb.AttachRequest(frames=wire.frame(message))

    async with (
        open_standalone(tmp_path) as member,
        open_channel(member.address) as channel,
        channel.stream("Workflows", "Attach", requests()) as replies,
    ):
        reasons = [reply.close_reason async for reply in replies]
    assert reasons[-1] == "it sent an unknown attempt number"


async def test_confirmations_of_unknown_attempts_are_ignored(tmp_path):
    async with open_site(tmp_path) as (member, client, workers):
        worker = await workers.start(member.connect())
        (session,) = worker.attachment._state.sessions
        session.send(app_wire.Ended([((number, number, number), number) for number in (-(1 << 62), -1, 0, 1, 1 << 62)]))
        assert await result_of(client, await client.start_flow("chain")) == 8
        assert worker.attachment._state.sessions == [session]


# Older workers


@pytest.fixture
def start_older(monkeypatch):
    """Return a function that starts a worker of the first protocol, to which `effect` appears to be a new option."""
    monkeypatch.setitem(ADDED_FIELDS[Node], "effect", CLUSTER_VERSION)

    async def start(workers, member):
        with monkeypatch.context() as patch:
            patch.setattr(app_wire, "VERSION", 1)
            await workers.start(member.connect(), around_step=named("older"))

    return start


# Leaving


async def test_leaving_waits_for_the_running_steps_and_takes_no_more(tmp_path):
    async with open_site(tmp_path) as (member, client, workers), trio.open_nursery() as nursery:
        losses = recorded_losses(member)
        old = await workers.start(member.connect(), around_step=named("old"))
        first = await client.start_flow("held")
        await until(lambda: world.steps)
        nursery.start_soon(old.leave, 600)
        await until(lambda: member.engine.host.attached_workers()[0].is_leaving)
        await workers.start(member.connect(), around_step=named("new"))
        second = await client.start_flow("held")
        await until(lambda: len(world.steps) == 2)
        world.go.set()
        await old.exited.wait()
        assert [await result_of(client, run) for run in (first, second)] == [1, 1]
        assert world.steps == [("old", "hold"), ("new", "hold")]
        assert losses == []


async def test_cancelled_steps_move_without_counting_as_lost(tmp_path):
    async with open_site(tmp_path) as (member, client, workers):
        worker = await workers.start(member.connect())
        run_id = await client.start_flow("held")
        for count in range(1, 8):  # more than `max_lost`
            await until(lambda count=count: world.events.count("started") == count)
            await worker.leave(0)
            assert world.events[-1] == "cancelled"
            assert not member.engine.host.attached_workers()
            worker = await workers.start(member.connect())
        world.go.set()
        assert await result_of(client, run_id) == 1


@pytest.mark.parametrize("is_cut_off", [False, True], ids=["leaves", "is cut off"])
async def test_the_last_heartbeat_moves_to_another_worker(tmp_path, is_cut_off):
    async with open_site(tmp_path) as (member, client, workers), open_proxy(member.address) as proxy:
        worker = await workers.start(member.connect(proxy.address))
        run_id = await client.start_flow("resumed")
        await until(lambda: client.progress(run_id))
        if is_cut_off:
            proxy.held = True
            proxy.cut()
        else:
            await worker.leave(0)
        await workers.start(member.connect())
        assert await result_of(client, run_id) == 4711
        proxy.release()
        await worker.leave(0)


async def test_attempts_are_not_returned_in_a_loop_while_the_slots_are_being_withdrawn(tmp_path):
    async with open_site(tmp_path) as (member, client, workers):
        worker = await workers.start(member.connect())
        losses = recorded_losses(member)
        submitter = member.engine.host.submitter
        request = submitter.request
        may_register = trio.Event()

        async def delay_registration(command):
            if isinstance(command, RegisterMember):
                await may_register.wait()
            return await request(command)

        submitter.request = delay_registration
        await worker.kill()
        run_id = await client.start_flow("chain")
        await until(lambda: member.engine.host.running)
        await never(lambda: losses, 0.2)
        may_register.set()
        await until(lambda: losses)
        await workers.start(member.connect())
        assert await result_of(client, run_id) == 8
        assert losses == [NO_WORKER]


async def test_a_once_function_that_outlasts_its_worker_is_not_reported_as_ended(tmp_path, monkeypatch):
    monkeypatch.setattr(attachment, "CANCEL_SECONDS", 0.05)
    async with open_site(tmp_path) as (member, client, workers):
        worker = await workers.start(member.connect(), grace_ms=0)
        run_id = await client.start_flow("payment")
        await until(lambda: world.events)
        await worker.leave(0)
        await workers.start(member.connect())
        await until(lambda: "checked" in world.events)
        await until(client.inbox)
        assert await has_status(client, run_id, "pay", "uncertain")
        assert world.events.count("paying") == 1


# Failures


@pytest.mark.parametrize("failure", ["cut", "frozen"])
@pytest.mark.usefixtures("without_reclaims")
async def test_a_worker_that_is_cut_off_cancels_its_steps_and_reconnects(tmp_path, failure):
    async with (
        open_standalone(tmp_path) as member,
        open_proxy(member.address) as proxy,
        open_workers(app, tmp_path) as workers,
    ):
        worker = await workers.start(member.connect(proxy.address), around_step=named("first"))
        run_id = await member.client.start_flow("held")
        await until(lambda: world.events)
        await workers.start(member.connect(), around_step=named("second"))
        proxy.held = True
        if failure == "cut":
            proxy.cut()
        await until(lambda: sorted(world.events) == ["cancelled", "started", "started"])
        proxy.release()
        await until(lambda: worker.addresses and len(member.engine.host.attached_workers()) == 2)
        world.go.set()
        assert await result_of(member.client, run_id) == 1
        assert world.steps == [("first", "hold"), ("second", "hold")]


@pytest.mark.usefixtures("without_reclaims")
async def test_a_negative_check_waits_until_the_worker_confirms_that_the_function_has_ended(tmp_path):
    async with (
        open_standalone(tmp_path) as member,
        open_proxy(member.address) as proxy,
        open_workers(app, tmp_path) as workers,
    ):
        await workers.start(member.connect(proxy.address), grace_ms=0)
        run_id = await member.client.start_flow("payment")
        await until(lambda: world.events)
        proxy.cut()
        await until(lambda: "checked" in world.events)
        await never(lambda: world.events.count("paying") > 1, 0.2)
        world.may_return.set()
        assert await result_of(member.client, run_id) == "paid"
        assert world.events == ["paying", "checked", "declined", "checked", "paying", "paid"]


@pytest.mark.parametrize("is_committed", [False, True])
async def test_a_once_step_starts_only_after_its_claim(tmp_path, monkeypatch, is_committed):
    """The stream is cut while the member handles the claim, so the step is requeued instead of becoming uncertain."""
    real_claim = AppWorkers.claim
    claims = []

    async def claim(pool, attempt):
        if claims:
            return await real_claim(pool, attempt)
        claims.append(is_committed and await real_claim(pool, attempt))
        await trio.sleep_forever()

    monkeypatch.setattr(AppWorkers, "claim", claim)
    async with open_site(tmp_path) as (member, client, workers):
        worker = await workers.start(member.connect())
        run_id = await client.start_flow("payment")
        await until(lambda: claims)
        await never(lambda: world.events, 0.1)
        await worker.kill()
        world.may_return.set()
        await workers.start(member.connect())
        await result_of(client, run_id)
        assert world.events == ["paying", "declined"]


async def test_a_stall_of_this_side_is_not_taken_for_silence_of_the_other(mock_clock):
    silence = app_wire.Silence()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(silence.wait_heartbeat)
        await trio.testing.wait_all_tasks_blocked()
        mock_clock.jump(3600)
    assert silence.seconds == app_wire.HEARTBEAT_SECONDS


# Files


@pytest.mark.parametrize("size", release_except([3 * MIB, 50 * MIB], in_ci=[0]))
async def test_a_large_value_passes_through_the_flow_to_another_worker(tmp_path, monkeypatch, size):
    async with open_teams(tmp_path) as teams, open_workers(app, tmp_path) as workers:
        connect = partial(teams.client, "red-author", "red")
        first = await workers.start(connect)
        async with connect() as client:
            run_id = await client.start_flow("large", {"size": size})
            await until(lambda: has_status(client, run_id, "produce", "succeeded"))
            await first.leave(600)
            monkeypatch.setattr(files, "KEEP_SECONDS", 0.2)
            monkeypatch.setattr(attachment, "KEEP_SECONDS", 0.2)
            second = await workers.start(connect)
            await client.signal(run_id, "continue")
            assert await result_of(client, run_id) == [size, hashlib.sha256(b"ab" * (size // 2)).hexdigest()]
            await until(lambda: not second.attachment._files.blobs.hashes())


async def test_a_stored_file_reaches_another_worker_and_scratch_files_end_with_their_run(tmp_path, monkeypatch):
    monkeypatch.setattr(attachment, "KEEP_SECONDS", 0.02)
    async with open_site(tmp_path) as (member, client, workers):
        first = await workers.start(member.connect())
        moved = await client.start_flow("reported")
        await until(lambda: has_status(client, moved, "write_report", "succeeded"))
        await first.leave(600)

        second = await workers.start(member.connect())
        await client.signal(moved, "continue")
        assert await result_of(client, moved) == "42 parcels"

        run_id = await client.start_flow("reported")
        await until(lambda: len(world.events) == 2)
        scratch = world.events[1]
        assert scratch.is_relative_to(second.directory)
        await never(lambda: not scratch.exists(), 0.1)
        await client.signal(run_id, "continue")
        await until(lambda: not scratch.exists())


async def test_a_cached_large_value_is_downloaded(tmp_path):
    async with open_site(tmp_path) as (member, client, workers):
        for _ in range(2):
            worker = await workers.start(member.connect())
            assert await result_of(client, await client.start_flow("cached", {"size": 2 * MIB})) == 2 * MIB
            await worker.leave(600)
        assert world.events == ["produced"]


async def test_a_result_cannot_refer_to_a_file_of_another_namespace(tmp_path):
    async with (
        open_teams(tmp_path) as teams,
        open_workers(app, tmp_path) as workers,
        teams.client("red-author", "red") as red,
        teams.client("blue-author", "blue") as blue,
    ):
        await workers.start(partial(teams.client, "red-author", "red"))
        await workers.start(partial(teams.client, "blue-author", "blue"))
        owner = await red.start_flow("reported")
        await until(lambda: has_status(red, owner, "write_report", "succeeded"))
        sha256 = hashlib.sha256(b"42 parcels").hexdigest()
        run_id = await blue.start_flow("forged", {"sha256": sha256})
        run = await until(lambda: finished(blue, run_id))
        assert run.status == "failed"
        assert "the namespace blue has no stored file" in run.error.title


async def test_a_file_that_does_not_match_its_hash_fails_the_step(tmp_path, monkeypatch):
    upload = app_wire.Upload
    async with open_site(tmp_path) as (member, client, workers):
        worker = await workers.start(member.connect())
        (session,) = worker.attachment._state.sessions
        send = session.send

        def corrupt(message):
            is_data = isinstance(message, upload) and message.data
            send(upload(message.number, message.sha256, b"other") if is_data else message)

        session.send = corrupt
        run_id = await client.start_flow("reported")
        run = await until(lambda: finished(client, run_id))
        assert "cannot be stored" in run.error.title
