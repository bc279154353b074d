"""A real worker whose connection drops while its steps run."""

from contextlib import asynccontextmanager
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest
import trio

import graft
from graft.apps import attachment, files
from graft.dispatch.apps.connection import WorkerConnection
from graft.engine.commands import AttemptSettled
from graft.engine.reclaims import DETACHED
from graft.use_cases.simulation.recordings import read_recording
from graft.worker.hosts import app_wire, wire
from tests.apps.attached import (
    finished,
    open_standalone,
    open_workers,
    quick_heartbeats,  # noqa: F401
    result_of,
    step_of,
)
from tests.member.server.harness import lazy_hosts  # noqa: F401
from tests.support.network import open_proxy
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import never, pause, until

app = graft.App("mill", release="r1")
world = SimpleNamespace()

LARGE = 2 << 20


@graft.task
async def work(ctx, ending="small"):
    world.events.append("start")
    world.ctx = ctx
    try:
        await world.go.wait()
    finally:
        with trio.CancelScope(shield=True):
            await world.may_stop.wait()
        world.events.append("end")
    if ending == "error":
        raise ValueError("declined")
    return "x" * LARGE if ending == "large" else "x"


@app.flow(resources={"mutex": {"limit": 1}})
async def job(options: dict, ending: str):
    try:
        return len(await work.using(**options)(ending=ending))
    except ValueError as error:
        return str(error)


ONCE = {"effect": "once"}
MUTEX = {"uses": {"mutex": 1}}


class Site:
    """A member, and a worker that reaches it through a proxy."""

    def __init__(self, member, proxy, workers, worker):
        self.member = member
        self.client = member.client
        self.proxy = proxy
        self.workers = workers
        self.worker = worker

    async def start(self, options=None, ending="small"):
        run_id = await self.client.start_flow("job", {"options": options or {}, "ending": ending})
        await until(lambda: world.events)
        return run_id

    async def disconnect(self):
        self.proxy.held = True
        self.proxy.cut()
        await until(lambda: not (self.worker.addresses or self.member.engine.host.attached_workers()))

    async def wait_for(self, run_id, **expected):
        async def matches():
            step = await step_of(self.client, run_id, "work")
            return step is not None and all(getattr(step, name) == value for name, value in expected.items())

        await until(matches)

    async def finish_offline(self):
        world.go.set()
        await until(lambda: not self.worker.attachment._state.running)


@pytest.fixture(autouse=True)
def reset_world():
    vars(world).update(events=[], go=trio.Event(), may_stop=trio.Event())
    world.may_stop.set()


@pytest.fixture
def open_site(tmp_path, monkeypatch):
    @asynccontextmanager
    async def open_site(grace=3600, closed=3600):
        monkeypatch.setattr(app_wire, "CLOSED_SECONDS", closed)
        async with (
            open_standalone(tmp_path) as member,
            open_proxy(member.address) as proxy,
            open_workers(app, tmp_path) as workers,
        ):
            member.engine.apps.grace_seconds = grace
            try:
                yield Site(member, proxy, workers, await workers.start(member.connect(proxy.address), grace_ms=600_000))
            finally:
                world.may_stop.set()

    return open_site


async def test_running_steps_survive_more_dropped_connections_than_max_lost(open_site):
    async with open_site() as site:
        runs = [await site.start(options) for options in ({}, ONCE, MUTEX)]
        await until(lambda: len(world.events) == 3)
        await site.workers.start(site.member.connect())
        state = site.worker.attachment._state
        for epoch in range(1, 13):
            site.proxy.cut()
            attempts = state.running.values()
            await until(
                lambda epoch=epoch, attempts=attempts: all(
                    one.lifecycle.epoch >= epoch and one.session for one in attempts
                )
            )
        world.go.set()
        assert [await result_of(site.client, run_id) for run_id in runs] == [1, 1, 1]
        assert world.events.count("start") == 3
        await until(lambda: not state.unsettled)
        assert not any(state.ended.values()), "every new stream would repeat the committed result"


@pytest.mark.release
async def test_files_chunks_and_logs_wait_for_the_next_connection(open_site, monkeypatch):
    monkeypatch.setattr(files, "KEEP_SECONDS", -10)
    monkeypatch.setattr(attachment, "KEEP_SECONDS", 0.02)

    async def chunks():
        return [item.data for item in (await site.client.stream_page(run_id)).items]

    async with open_site() as site:
        run_id = await site.start(ending="large")
        world.ctx.emit(1)
        await until(chunks)
        await site.disconnect()
        await site.wait_for(run_id, reason=DETACHED)
        world.ctx.emit(2)
        world.ctx.log("while offline")
        await site.finish_offline()
        await pause(1.2)  # A file is safe for a second anyway.
        site.proxy.release()
        assert await result_of(site.client, run_id) == LARGE
        assert (await chunks(), world.events) == ([1, 2], ["start", "end"])
        assert any("while offline" in line.text for line in [line async for line in site.client.logs(run_id)])


async def test_an_outcome_that_the_member_received_but_never_committed_is_sent_again(open_site, monkeypatch):
    async with open_site() as site:
        run_id = await site.start()
        dropped = []
        with monkeypatch.context() as patch:
            patch.setattr(site.member.engine.host.submitter, "submit", dropped.append)
            world.go.set()
            await until(lambda: any(isinstance(command, AttemptSettled) for command in dropped))
        site.proxy.cut()
        assert await result_of(site.client, run_id) == 1
        assert world.events == ["start", "end"]


@pytest.mark.parametrize(("ending", "result"), [("large", LARGE), ("error", "declined")])
async def test_a_late_outcome_resolves_an_uncertain_step(open_site, ending, result):
    async with open_site(closed=0) as site:
        run_id = await site.start(ONCE, ending)
        await site.disconnect()
        await site.wait_for(run_id, status="uncertain")
        await site.finish_offline()
        site.proxy.release()
        assert await result_of(site.client, run_id) == result
        assert (world.events, list(await site.client.inbox())) == (["start", "end"], [])
        (attempt,) = (await read_recording(site.client, await site.client.get(run_id))).attempts["work"]
        assert attempt.outcome.status != "lost", "a replay would wait for an operator"


@pytest.mark.release
async def test_a_workers_own_slots_do_not_attract_a_copy_of_its_lost_attempt(open_site):
    async with open_site(grace=app_wire.SILENCE_SECONDS) as site:
        run_id = await site.start()
        site.proxy.held = True
        await site.wait_for(run_id, status="waiting")
        site.proxy.release()
        await site.wait_for(run_id, status="running")
        world.go.set()
        assert await result_of(site.client, run_id) == 1
        assert world.events == ["start", "end"]


@pytest.mark.release
async def test_a_step_moves_after_the_short_wait_and_its_old_attempt_is_refused(open_site):
    async with open_site(closed=0.05) as site:
        run_id = await site.start()
        await site.disconnect()
        await site.workers.start(site.member.connect())
        await until(lambda: world.events == ["start", "start"])
        site.proxy.release()
        await until(lambda: "end" in world.events)
        world.go.set()
        assert await result_of(site.client, run_id) == 1


async def test_a_dead_workers_steps_move_at_once_on_a_local_socket_unless_they_are_exclusive(tmp_path, monkeypatch):
    monkeypatch.setattr(app_wire, "CLOSED_SECONDS", 3600)
    with TemporaryDirectory() as sockets:  # `tmp_path` can be too long for a socket.
        async with (
            open_standalone(tmp_path, f"unix:{sockets}/socket") as member,
            open_workers(app, tmp_path) as workers,
        ):
            member.engine.apps.grace_seconds = 3600
            site = Site(member, None, workers, await workers.start(member.connect()))
            plain = await site.start()
            exclusive = await site.start(MUTEX)
            await until(lambda: len(world.events) == 2)
            await site.worker.kill()
            world.go.set()
            await workers.start(member.connect())
            assert await result_of(site.client, plain) == 1
            await site.wait_for(exclusive, reason=DETACHED)
            assert world.events.count("start") == 3


async def test_the_inbox_dates_an_uncertain_step_from_its_loss(open_site):
    async with open_site(closed=0.2) as site:
        run_id = await site.start(ONCE)
        await site.disconnect()
        (item,) = await until(site.client.inbox)
        (step,) = (step for step in site.member.engine.host.engine.state.steps.values() if step.status == "uncertain")
        assert item.run_id == run_id
        assert item.since > step.started_wall + 100


@pytest.mark.release
async def test_a_step_with_a_pool_waits_for_the_whole_grace_period(open_site):
    async with open_site(closed=0) as site:
        run_id = await site.start(MUTEX)
        await site.disconnect()
        await site.wait_for(run_id, reason=DETACHED)


@pytest.mark.parametrize("is_one_way", [pytest.param(False, marks=pytest.mark.release), True])
async def test_a_mutex_has_one_holder_in_a_partition(open_site, is_one_way):
    async with open_site(grace=app_wire.SILENCE_SECONDS) as site:
        await site.start(MUTEX)
        await site.workers.start(site.member.connect())
        if is_one_way:
            site.proxy.change = lambda data: b""
        else:
            site.proxy.held = True
        await until(lambda: len(world.events) >= 3)
        assert world.events == ["start", "end", "start"]


async def test_a_step_that_is_cancelled_while_detached_keeps_its_mutex_until_it_stops(open_site):
    async with open_site() as site:
        world.may_stop = trio.Event()
        cancelled = await site.start(MUTEX)
        await site.wait_for(await site.start(MUTEX), status="queued")
        await site.disconnect()
        await site.client.cancel(cancelled, "work")
        site.proxy.release()
        await until(lambda: world.ctx.is_stopped)
        await never(lambda: len(world.events) > 1, 0.1)
        world.may_stop.set()
        await until(lambda: world.events == ["start", "end", "start"])


@pytest.mark.release
async def test_a_timeout_keeps_running_without_a_connection(open_site):
    async with open_site() as site:
        run_id = await site.start({"timeout": "300ms"})
        await site.disconnect()
        await until(lambda: "end" in world.events)
        site.proxy.release()
        await until(lambda: finished(site.client, run_id))
        assert (await step_of(site.client, run_id, "work")).status == "timed_out"


@pytest.mark.release
async def test_a_pending_cache_lookup_is_a_miss(open_site, monkeypatch):
    handle = WorkerConnection._handle_report

    def drop_lookups(connection, message):
        if isinstance(message, wire.CacheRequest):
            site.proxy.cut()
        else:
            handle(connection, message)

    monkeypatch.setattr(WorkerConnection, "_handle_report", drop_lookups)
    async with open_site() as site:
        world.go.set()
        assert await result_of(site.client, await site.start({"cache": {"ttl": "1h", "key": ["inputs"]}})) == 1


@pytest.mark.release
async def test_an_attempt_with_an_invalid_report_is_not_reclaimed(open_site):
    async with open_site() as site:
        await site.start()
        state = site.worker.attachment._state
        (attempt,) = state.running.values()
        attempt.emit([b"not JSON"])
        await until(lambda: not (state.running or state.unsettled))


async def test_a_draining_worker_reconnects_until_its_outcomes_are_committed(open_site):
    async with open_site() as site, trio.open_nursery() as nursery:
        run_id = await site.start(ONCE)
        nursery.start_soon(site.worker.leave, 3600)
        await site.disconnect()
        await site.finish_offline()
        await never(site.worker.exited.is_set, 0.1)
        site.proxy.release()
        await until(site.worker.exited.is_set)
        assert (await step_of(site.client, run_id, "work")).status == "succeeded"
