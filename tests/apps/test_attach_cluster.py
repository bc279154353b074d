"""Workers of a cluster, whose members fail, stop and are drained."""

import hashlib
from contextlib import asynccontextmanager
from functools import partial

import pytest
from attrs import evolve

from tests.apps.attached import open_workers, quick_heartbeats, result_of, step_of  # noqa: F401
from tests.apps.depot import app, fresh_world, named, world  # noqa: F401
from tests.member.server.harness import Field, lazy_hosts, steady_members  # noqa: F401
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import never, until

pytestmark = pytest.mark.slow

NAMES = ["a", "b", "c"]


@asynccontextmanager
async def open_cluster(directory, **settings):
    """Yield three members, the names of the leader and the followers, a client and the workers."""
    field = Field(directory, NAMES)
    async with field.together(NAMES, **settings) as serving, open_workers(app, directory) as workers:
        driver = serving["a"].member.host.driver
        leader = await until(lambda: driver.version >= 14 and driver.leader)
        async with field.client() as client:
            try:
                yield field, serving, sorted(NAMES, key=lambda name: name != leader), client, workers
            finally:
                world.may_return.set()


def host_of(process):
    return process.member.host


async def test_a_worker_keeps_its_steps_when_its_member_is_lost(tmp_path):
    async with open_cluster(tmp_path) as (field, _, names, client, workers):
        worker = await workers.start(partial(field.client, *names, role="author"), grace_ms=0)
        held = await client.start_flow("held")
        payment = await client.start_flow("payment")
        await until(lambda: {"started", "paying"} <= set(world.events))
        field.scopes[names[0]].cancel()
        await until(lambda: worker.addresses and field.address[names[0]] not in worker.addresses)
        world.go.set()
        world.may_return.set()
        assert await result_of(client, held) == 1
        assert await result_of(client, payment) == "declined"
        assert sorted(world.events) == ["declined", "paying", "started"]


@pytest.mark.release
async def test_a_stopping_member_hands_over_its_workers_with_their_running_steps(tmp_path):
    async with open_cluster(tmp_path, **{"engine.drain_timeout": "1h"}) as (field, serving, names, client, workers):
        worker = await workers.start(partial(field.client, *names, role="author"))
        held = await client.start_flow("held")
        await until(lambda: world.events)
        await serving[names[0]].stop()
        assert await result_of(client, await client.start_flow("chain")) == 8
        world.go.set()
        assert await result_of(client, held) == 1
        assert world.events == ["started", "flow began"]
        await until(lambda: len(worker.addresses) == 1)


@pytest.mark.release
async def test_members_that_run_no_steps_serve_apps_and_exchange_their_values(tmp_path):
    size = 2 << 20
    async with open_cluster(tmp_path) as (field, serving, names, client, workers):
        first = await workers.start(partial(field.client, names[1], role="author"))
        member = serving[names[1]].member
        await member.set_capacity(evolve(member.host.orchestrator.capacity, slots=(("*", 0),)))
        run_id = await client.start_flow("large", {"size": size})

        async def is_produced():
            step = await step_of(client, run_id, "produce")
            return step is not None and step.status == "succeeded"

        await until(is_produced)
        await first.leave(600)
        await workers.start(partial(field.client, names[2], role="author"))
        await client.signal(run_id, "continue")
        assert await result_of(client, run_id) == [size, hashlib.sha256(b"ab" * (size // 2)).hexdigest()]


@pytest.mark.release
async def test_workers_avoid_a_standby_and_leave_a_drained_member(tmp_path):
    async with open_cluster(tmp_path) as (field, serving, names, client, workers):
        leader, drained, standby = names
        await until(lambda: client.set_role(standby, "standby"))
        await until(lambda: host_of(serving[standby]).engine.state.members[standby].standby)
        worker = await workers.start(partial(field.client, standby, drained, leader, role="author"))
        assert worker.addresses == [field.address[drained]]
        await client.drain(drained)
        await until(lambda: worker.addresses == [field.address[leader]])
        assert await result_of(client, await client.start_flow("chain")) == 8


@pytest.mark.release
async def test_a_member_without_a_quorum_releases_its_workers(tmp_path):
    async with open_cluster(tmp_path) as (field, serving, names, client, workers):
        worker = await workers.start(partial(field.client, names[0], role="author"))
        await client.start_flow("held")
        await until(lambda: world.events)
        for name in names[1:]:
            field.scopes[name].cancel()
        await until(lambda: not (worker.addresses or host_of(serving[names[0]]).attached_workers()))
        await never(lambda: worker.addresses or host_of(serving[names[0]]).attached_workers(), 0.2)
        assert world.events == ["started"]


@pytest.mark.parametrize(
    "is_graceful", [True, pytest.param(False, marks=pytest.mark.release)], ids=["stopped", "killed"]
)
async def test_a_running_step_survives_the_restart_of_the_only_server(tmp_path, is_graceful):
    field = Field(tmp_path, ["a"])
    async with open_workers(app, tmp_path) as workers:
        async with field.together(["a"], **{"engine.drain_timeout": "0s"}) as serving, field.client() as client:
            await until(lambda: host_of(serving["a"]).driver.version >= 14)
            await workers.start(partial(field.client, "a", role="author"))
            held = await client.start_flow("held")
            await until(lambda: world.events)
            if is_graceful:
                await serving["a"].stop()
        async with field.together(["a"]) as serving, field.client() as client:
            await until(lambda: host_of(serving["a"]).attached_workers())
            world.go.set()
            assert await result_of(client, held) == 1
    assert world.events == ["started"]
