"""A large backlog on three real members with default timeouts, through a release and the death of the leader.

BACKLOG_RUNS sets its size. The members need idle processors, since a stall would cause an election.
"""

from collections import Counter
from contextlib import closing

import pytest
import trio

from graft.api.run_query import RunQuery
from tests.chaos.fleet import open_fleet, poll
from tests.support.backlogs import MAX_STEPS, BacklogProject, backlog_size, enqueue

pytestmark = [pytest.mark.release, pytest.mark.exclusive]

RUNS = backlog_size(50_000)
CLIENTS_PER_MEMBER = 2


async def terms(fleet):
    """Return the Raft terms of the running members. Each election raises the term."""
    return {(await poll(lambda member=member: fleet.status(member))).term for member in fleet.running}


def lost_leases(fleet):
    return sum(fleet.log(member).count("lease expired") for member in fleet.processes)


async def enqueue_through_all_members(fleet):
    async def enqueue_share(member, numbers):
        async with fleet.client(member) as client:
            await enqueue(client, "order", numbers)

    members = list(fleet.processes) * CLIENTS_PER_MEMBER
    async with trio.open_nursery() as nursery:
        for offset, member in enumerate(members):
            nursery.start_soon(enqueue_share, member, range(offset, RUNS, len(members)))


async def test_a_backlog_drains_through_a_release_and_the_death_of_the_leader(tmp_path):
    with closing(BacklogProject(tmp_path / "app")) as project:
        async with open_fleet(tmp_path, plaintext=True) as fleet, fleet.client() as client:
            leader = await fleet.leader()
            (first_term,) = await terms(fleet)
            members = sorted(fleet.processes, key=lambda member: member != leader)
            addresses = [fleet.processes[member].address for member in members]
            project.register(addresses[0])
            await enqueue_through_all_members(fleet)
            assert (await poll(lambda: fleet.status(leader))).live_runs == RUNS

            # One worker attaches to the leader, and one to a follower.
            workers = [
                project.spawn_worker(RELEASE="v2", GRAFT_SERVER=",".join(order))
                for order in (addresses, addresses[::-1])
            ]
            await project.wait_for_effects(RUNS // 4)
            begun = list(project.effects())[-4 * MAX_STEPS :]
            finished = [n for n in begun if (await client.summary(f"r{n}")).status == "succeeded"]
            assert await terms(fleet) == {first_term}
            assert lost_leases(fleet) == 0

            fleet.kill(leader)
            assert project.count_effects() < 2 * RUNS, "the backlog is too small to outlast the leader"
            await fleet.leader()
            await fleet.all_live()
            (second_term,) = await terms(fleet)
            lost_in_failover = lost_leases(fleet)

            async def is_drained():
                return (await client.status()).live_runs == 0

            await project.wait_for_effects(2 * RUNS)
            await poll(is_drained)
            outcomes = Counter([(run.status, run.release) async for run in client.find(RunQuery())])
            assert outcomes == {("succeeded", "v2"): RUNS}
            assert await terms(fleet) == {second_term}
            assert lost_leases(fleet) == lost_in_failover
            assert [worker.poll() for worker in workers] == [None, None]
            await fleet.settled()

        effects = project.effects()
        repeats = project.count_effects() - 2 * RUNS
        print(
            f"{RUNS} runs; caused by the kill: {second_term - first_term} elections, {lost_in_failover} lost leases, "
            f"{repeats} repeats of steps in flight"
        )
        assert effects.keys() == set(range(RUNS))
        for n, steps in effects.items():
            assert set(steps) == {"first", "second"}, n
            # The second step starts only once the first is recorded.
            assert steps == sorted(steps), n
        assert [n for n in finished if len(effects[n]) > 2] == []
        assert repeats <= len(workers) * MAX_STEPS
