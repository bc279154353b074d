"""Registration and readiness of a member that is behind the leader. Time is virtual."""

import math
from types import SimpleNamespace

import pytest
import trio

from graft.member.server.lifecycle import MemberProcess
from graft.raft.messages import AppendEntries, InstallSnapshot
from tests.member.cluster.members import CONFIG, TIMES, open_cluster
from tests.support.waiting import never, pause, until

pytestmark = pytest.mark.pure


async def settled_pair(cluster):
    leader = await cluster.leader()
    await until(lambda: all(node.member.lease.may_start() for node in cluster.running))
    await cluster.settled()
    return leader, next(node for node in cluster.running if node is not leader)


def withhold_log(cluster, node):
    """Deliver everything to `node` but the log, as if that took long to copy."""

    def receive(message):
        if not isinstance(message, (AppendEntries, InstallSnapshot)):
            node.member.receive(message)

    cluster.network.join(node.id, receive)


def is_live(leader, node):
    return leader.member.host.engine.state.members[node.id].live


def unready_reasons(node):
    return MemberProcess.unready_reasons(SimpleNamespace(member=node.member, has_joined=True))


@pytest.mark.parametrize("restarts", [True, False])
async def test_a_member_registers_only_once_it_has_caught_up(tmp_path, autojump_clock, restarts):
    async with open_cluster(tmp_path) as cluster:
        leader, follower = await settled_pair(cluster)
        cluster.network.isolate(follower.id)
        await until(lambda: not is_live(leader, follower))
        if restarts:
            await follower.kill()
            await follower.start()
        withhold_log(cluster, follower)
        cluster.network.heal()
        await never(lambda: is_live(leader, follower), 2 * TIMES.silence)
        cluster.network.join(follower.id, follower.member.receive)
        await until(follower.member.lease.may_start)


async def test_a_member_registers_although_a_round_trip_exceeds_the_rpc_timeout(tmp_path, autojump_clock):
    async with open_cluster(tmp_path) as cluster:
        leader, follower = await settled_pair(cluster)
        await follower.kill()
        await until(lambda: not is_live(leader, follower))
        await follower.restart()
        cluster.network.delay(follower.id, leader.id, 1.2 * CONFIG.rpc_timeout_seconds)
        await until(follower.member.lease.may_start)


async def test_a_follower_is_ready_until_it_is_a_whole_renewal_behind(tmp_path, autojump_clock):
    async with open_cluster(tmp_path) as cluster:
        leader, follower = await settled_pair(cluster)
        withhold_log(cluster, follower)
        await leader.member.set_capacity(leader.capacity)
        await until(lambda: not follower.member.lease.may_start())
        assert unready_reasons(follower) == []
        await pause(1.5 * TIMES.period)
        assert unready_reasons(follower) == [f"{follower.id} is behind the leader and cannot start steps"]
        cluster.network.delay(follower.id, leader.id, math.inf)
        await trio.sleep(TIMES.lease)
        assert unready_reasons(follower) == [f"{follower.id} holds no lease and cannot start steps"]
