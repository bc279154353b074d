"""A paused queue on three real members, through a release, the death of the leader and its restart from a snapshot."""

from contextlib import closing

import pytest

from tests.chaos.fleet import open_fleet, poll
from tests.support.backlogs import BacklogProject, enqueue

pytestmark = pytest.mark.slow

RUNS = 20


@pytest.mark.release
async def test_a_paused_queue_survives_the_death_of_the_leader(tmp_path):
    with closing(BacklogProject(tmp_path / "app")) as project:
        async with open_fleet(tmp_path, plaintext=True) as fleet, fleet.client() as client:

            async def wait_until_held(length, through=client):
                """Wait until a worker is connected and has run the flow functions, whose tasks then wait."""

                async def is_held():
                    (queue,) = await through.named_queues()
                    assert (queue.paused, queue.running) == (True, 0)
                    return (queue.length, queue.workers) == (length, 1)

                await poll(is_held)
                assert project.count_effects() == 0

            leader = await fleet.leader()
            members = sorted(fleet.processes, key=lambda member: member != leader)
            addresses = [fleet.processes[member].address for member in members]
            project.register(addresses[0])
            await poll(lambda: client.pause_queue("default", "outage"))
            project.spawn_worker(RELEASE="v2", GRAFT_SERVER=",".join(addresses))
            await enqueue(client, "job", range(RUNS // 2))
            await wait_until_held(RUNS // 2)
            async with fleet.client(leader) as direct:
                await direct.take_snapshot()

            fleet.kill(leader)
            await fleet.leader()
            await enqueue(client, "job", range(RUNS // 2, RUNS))
            await wait_until_held(RUNS)
            fleet.start(leader)
            await fleet.all_live()
            async with fleet.client(leader) as direct:
                await wait_until_held(RUNS, direct)

            await poll(lambda: client.resume_queue("default"))
            for number in range(RUNS):
                assert (await client.wait(f"r{number}")).status == "succeeded"
            await fleet.settled()
        assert project.effects().keys() == set(range(RUNS))
