"""Work distribution, failover and membership changes in in-process clusters."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import evolve
from msgspec.structs import replace

from graft.engine.commands import CLUSTER_VERSION
from graft.errors import NoQuorum, Rejected, UsageError
from graft.member.cluster.lease_times import LeaseTimes
from graft.transport.rpc_endpoint import RpcReply
from tests.member.cluster.members import CONFIG, open_cluster
from tests.support.waiting import never, pause, until

STEPS = """
import pathlib
import trio

async def double(x):
    return x * 2

async def note(x, path):
    with open(path, "a") as file:
        file.write(f"{x}\\n")
    return x

async def slow(x, seconds=0.2):
    await trio.sleep(seconds)
    return x

async def gate(path):
    with open(path + ".started", "a") as file:
        file.write("started\\n")
    while not pathlib.Path(path).exists():
        await trio.sleep(0.01)
    return "open"
"""

CHAIN = """
[params]
x = { type = "int" }
[nodes.a]
python = "clustersteps:double"
with = { x = "${ params.x }" }
[nodes.b]
python = "clustersteps:double"
with = { x = "${ a.out }" }
[outputs]
result = "${ b.out }"
"""

MAP = """
[nodes.each]
python = "clustersteps:slow"
for_each = "${ range(30) }"
with = { x = "${ item }", seconds = 0.05 }
"""

GATE = """
[params]
path = { type = "string" }
[nodes.wait]
python = "clustersteps:gate"
with = { path = "${ params.path }" }
"""


def starts(gate: Path) -> int:
    """Return how many times a `gate` step has started."""
    started = Path(f"{gate}.started")
    return started.read_text().count("\n") if started.exists() else 0


def open_gate(gate: Path) -> None:
    gate.write_text("")


@pytest.fixture
def base(tmp_path: Path) -> Path:
    (tmp_path / "clustersteps.py").write_text(STEPS)
    return tmp_path


async def test_run_started_on_any_member_is_visible_on_all(base: Path) -> None:
    async with open_cluster(base) as cluster:
        await cluster.leader()
        for n, node in enumerate(cluster.running):
            run_id = await cluster.start(CHAIN, node, x=n)
            for other in cluster.running:
                await other.member.runs.fresh()
                view = await cluster.end(other, run_id)
                assert view.status == "succeeded"
                assert view.outputs == {"result": 4 * n}
        await cluster.settled()


async def test_members_share_the_items_of_a_map(base: Path) -> None:
    async with open_cluster(base, slots=(("*", 4),)) as cluster:
        leader = await cluster.leader()
        await until(lambda: len(leader.member.host.engine.state.members) == 3)
        seen: set[str] = set()
        run_id = await cluster.start(MAP, leader)
        async with trio.open_nursery() as nursery:

            async def poll() -> None:
                while True:
                    for step in leader.member.host.engine.state.steps.values():
                        seen.add(step.member)
                    await pause(0.01)

            nursery.start_soon(poll)
            view = await cluster.end(leader, run_id)
            nursery.cancel_scope.cancel()
        assert view.status == "succeeded"
        assert seen >= {"a", "b", "c"}


@pytest.mark.parametrize("operation", ["remove", "voter", "executor", "transfer", "drain"])
async def test_unknown_member_is_always_a_usage_error(base: Path, operation: str) -> None:
    """Regression test: some operations exited with 2 and others with 1."""
    async with open_cluster(base) as cluster:
        changes = (await cluster.leader()).member.changes
        roles = ("voter", "executor")
        change = changes.set_role("x", operation) if operation in roles else getattr(changes, operation)("x")
        with trio.fail_after(60), pytest.raises(UsageError, match="there is no member x") as caught:
            await change
        assert caught.value.exit_code == 2
        assert caught.value.hint == "see `graft member ls`"


async def test_removal_succeeds_when_its_first_response_is_lost(base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The retry reaches a leader that no longer knows the removed member."""
    async with open_cluster(base) as cluster:
        leader = await cluster.leader()
        other, removed = (node for node in cluster.running if node is not leader)
        rpc = other.member.changes._rpc
        call = rpc.call
        lost: list[Any] = []

        async def lossy(*arguments: Any) -> RpcReply:
            answer = await call(*arguments)
            if lost:
                return answer
            lost.append(answer)
            return replace(answer, refused="no_answer")

        monkeypatch.setattr(rpc, "call", lossy)
        with trio.fail_after(60):
            await other.member.changes.remove(removed.id)
        assert lost[0].refused == ""
        assert removed.id not in {member.id for member in leader.member.configuration.members}


@pytest.mark.parametrize("operation", ["remove", "demote", "transfer", "version"])
async def test_minority_rejects_cluster_changes_promptly(
    base: Path, operation: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression test: changes were retried for 30 seconds, and transfers for as long as there was no leader."""
    monkeypatch.setattr("graft.member.cluster.changes.QUORUM_SECONDS", 0.5)
    monkeypatch.setattr("graft.member.cluster.changes.CHANGE_SECONDS", 3600)
    async with open_cluster(base) as cluster:
        leader = await cluster.leader()
        dead = [node for node in cluster.running if node is not leader]
        for node in dead:
            await node.kill()
        await until(lambda: leader.member.host.driver.leader is None)
        changes = leader.member.changes
        operations = {
            "remove": lambda: changes.remove(dead[0].id),
            "demote": lambda: changes.set_role(dead[0].id, "executor"),
            "transfer": lambda: changes.transfer(None),
            "version": lambda: changes.raise_version(0),
        }
        with trio.fail_after(60), pytest.raises(NoQuorum, match="no leader was found"):
            await operations[operation]()


async def test_minority_serves_only_stale_reads(base: Path) -> None:
    async with open_cluster(base) as cluster:
        leader = await cluster.leader()
        run_id = await cluster.start(CHAIN, leader, x=1)
        await cluster.end(leader, run_id)
        for node in cluster.running:
            if node is not leader:
                await node.kill()
        with pytest.raises(NoQuorum):
            await leader.member.runs.fresh(seconds=2)
        assert leader.member.runs.status(run_id) == "succeeded", "what it knows can still be read"


async def test_runs_survive_a_leader_crash(base: Path) -> None:
    """Only the leader's attempts are rescheduled, once its lease has expired."""
    async with open_cluster(base) as cluster:
        leader = await cluster.leader()
        await until(lambda: len(leader.member.host.engine.state.members) == 3)
        gate = base / "gate"
        runs = [await cluster.start(GATE, leader, path=str(gate)) for _ in range(6)]
        await until(lambda: starts(gate) == 6)
        owned = [step for step in leader.member.host.engine.state.steps.values() if step.member == leader.id]
        assert owned, "the leader has some of the work"
        await leader.kill()
        other = await cluster.leader(node.id for node in cluster.running)
        await until(lambda: starts(gate) == 6 + len(owned))
        open_gate(gate)
        for run_id in runs:
            view = await cluster.end(other, run_id)
            assert view.status == "succeeded"
        assert starts(gate) == 6 + len(owned), "a healthy member's work was not begun again"
        await leader.restart()
        await cluster.leader()
        await until(lambda: all(node.member.host.engine.state.members["a"].live for node in cluster.running))
        await cluster.settled()


async def test_election_does_not_interrupt_attempts(base: Path) -> None:
    async with open_cluster(base) as cluster:
        leader = await cluster.leader()
        await until(lambda: len(leader.member.host.engine.state.members) == 3)
        gate = base / "gate"
        runs = [await cluster.start(GATE, leader, path=str(gate)) for _ in range(6)]
        await until(lambda: starts(gate) == 6)
        await leader.member.changes.transfer(None)
        other = await until(lambda: next((n for n in cluster.running if n.member.host.leads and n is not leader), None))
        await never(lambda: starts(gate) != 6, 2 * cluster.times.silence)
        open_gate(gate)
        for run_id in runs:
            assert (await cluster.end(other, run_id)).status == "succeeded"
        assert starts(gate) == 6


@pytest.mark.release
async def test_a_member_joins_catches_up_and_takes_work(base: Path) -> None:
    """The log has been compacted, so it must catch up from a snapshot."""
    async with open_cluster(base, on_disk=True, slots=(("*", 2),)) as cluster:
        leader = await cluster.leader()
        done = [await cluster.start(CHAIN, leader, x=n) for n in range(100)]
        for run_id in done:
            await cluster.end(leader, run_id)
        gate = base / "gate"
        runs = [await cluster.start(GATE, leader, path=str(gate)) for _ in range(8)]
        await until(lambda: starts(gate) == 6)  # fills the slots of all three members
        await leader.cut_log()
        node = cluster.add("d")
        node.capacity = leader.capacity
        await node.start(())
        await leader.member.changes.join("d", node.member.incarnation, "voter", "d:1")
        await until(lambda: starts(gate) == 8)  # load moves to the member that joined
        await until(lambda: any(m.id == "d" and m.role == "voter" for m in leader.member.configuration.members))
        open_gate(gate)
        for run_id in runs:
            assert (await cluster.end(node, run_id)).status == "succeeded"
        assert node.member.runs.run_view(done[0]).outputs == {"result": 0}
        await cluster.settled()


@pytest.mark.release
async def test_lagging_member_catches_up_from_a_snapshot(base: Path) -> None:
    async with open_cluster(base, on_disk=True) as cluster:
        leader = await cluster.leader()
        await until(lambda: len(leader.member.host.engine.state.members) == 3)
        gone = next(node for node in cluster.running if node is not leader)
        watched = await cluster.start(GATE, leader, path=str(base / "gate"))
        await gone.member.runs.fresh()
        cluster.network.isolate(gone.id)
        for n in range(100):
            await cluster.end(leader, await cluster.start(CHAIN, leader, x=n))
        await leader.cut_log()
        cluster.network.heal()
        await until(lambda: gone.member.host.driver.applied > 100)
        open_gate(base / "gate")
        assert (await cluster.end(gone, watched)).status == "succeeded", "who waited before the snapshot is told"
        await cluster.settled()


async def test_wiped_member_rejoins_as_a_new_incarnation(base: Path) -> None:
    async with open_cluster(base) as cluster:
        leader = await cluster.leader()
        await until(lambda: len(leader.member.host.engine.state.members) == 3)
        lost = next(node for node in cluster.running if node is not leader)
        await lost.kill()
        cluster.network.heal()
        node = cluster.add(lost.id)
        await node.start(())
        with pytest.raises(Rejected, match="a live member named") as caught:
            await leader.member.changes.join(node.id, node.member.incarnation, "voter", "x:1")
        assert caught.value.reason == "incarnation_in_use"
        await until(lambda: not leader.member.host.engine.state.members[lost.id].live)
        await leader.member.changes.join(node.id, node.member.incarnation, "voter", "x:1")
        await until(lambda: any(m.id == node.id and m.role == "voter" for m in leader.member.configuration.members))
        assert (await cluster.end(node, await cluster.start(CHAIN, node, x=1))).status == "succeeded"
        await cluster.settled()


async def test_draining_member_gets_no_new_attempts(base: Path) -> None:
    async with open_cluster(base) as cluster:
        leader = await cluster.leader()
        await until(lambda: len(leader.member.host.engine.state.members) == 3)
        await leader.member.changes.drain("b")
        gate = base / "gate"
        runs = [await cluster.start(GATE, leader, path=str(gate)) for _ in range(9)]
        await until(lambda: starts(gate) == 9)
        assert {step.member for step in leader.member.host.engine.state.steps.values()} == {"a", "c"}
        open_gate(gate)
        for run_id in runs:
            await cluster.end(leader, run_id)
        await leader.member.changes.drain("b", undo=True)
        assert not leader.member.host.engine.state.members["b"].draining


async def test_a_member_without_a_lease_stops_its_attempts(base: Path) -> None:
    """A partitioned member cannot learn that its work was reassigned. It registers again after healing."""
    async with open_cluster(base) as cluster:
        leader = await cluster.leader()
        await until(lambda: len(leader.member.host.engine.state.members) == 3)
        gate = base / "gate"
        runs = [await cluster.start(GATE, leader, path=str(gate)) for _ in range(6)]
        await until(lambda: starts(gate) == 6)
        cut = next(node for node in cluster.running if node is not leader)
        before = cut.member.host.incarnation
        owned = [step for step in leader.member.host.engine.state.steps.values() if step.member == cut.id]
        assert owned
        cluster.network.isolate(cut.id)
        await until(lambda: not cut.member.host.running)
        await until(lambda: starts(gate) == 6 + len(owned))
        cluster.network.heal()
        await until(lambda: cut.member.host.incarnation != before)
        await until(lambda: leader.member.host.engine.state.members[cut.id].live)
        open_gate(gate)
        for run_id in runs:
            assert (await cluster.end(cut, run_id)).status == "succeeded"
        assert starts(gate) == 6 + len(owned)
        await cluster.settled()


async def test_role_and_version_changes_are_validated(base: Path) -> None:
    async with open_cluster(base) as cluster:
        leader = await cluster.leader()
        await until(lambda: len(leader.member.host.engine.state.members) == 3)
        other = next(node for node in cluster.running if node is not leader)
        await leader.member.changes.set_role(other.id, "executor")
        roles = {member.id: member.role for member in leader.member.configuration.members}
        assert roles[other.id] == "executor"
        with pytest.raises(UsageError, match=r"cannot be promoted(.|\n)*graft member rm"):
            await other.member.changes.set_role(other.id, "voter")
        with pytest.raises(UsageError, match=f"{other.id} is an executor, which cannot lead"):
            await other.member.changes.transfer(other.id)
        before = leader.member.host.driver.status().version
        with pytest.raises(Rejected) as caught:
            await other.member.changes.raise_version(CLUSTER_VERSION + 1)
        assert caught.value.reason == "unsupported"
        await other.member.changes.raise_version(0)
        assert leader.member.host.driver.status().version == before


async def test_transfer_to_a_dead_member_fails_immediately(base: Path) -> None:
    """Regression test: the transfer was tried five times, and blocked commands each time."""
    async with open_cluster(base) as cluster:
        leader = await cluster.leader()
        await until(lambda: len(leader.member.host.engine.state.members) == 3)
        dead = next(node for node in cluster.running if node is not leader)
        await dead.kill()
        await until(lambda: not leader.member.host.engine.state.members[dead.id].live)
        with pytest.raises(UsageError, match=f"{dead.id} is down and cannot lead"):
            await leader.member.changes.transfer(dead.id)


async def test_resources_are_registered_once_the_cluster_version_supports_them(base: Path) -> None:
    """Members register before the version is raised, and again afterwards."""
    async with open_cluster(base, start=False) as cluster:
        for node in cluster.nodes.values():
            node.capacity = evolve(node.capacity, resources={"cpu": 2000})
            await node.start(cluster.founders)
        leader = await cluster.leader()
        members = leader.member.host.engine.state.members
        await until(lambda: [dict(member.resources) for member in members.values()] == [{"cpu": 2000}] * 3)
        run = await cluster.start("[nodes.a]\nrun = 'true'\nresources = { cpu = 2 }", leader)
        assert (await cluster.end(leader, run)).status == "succeeded"


@pytest.mark.release
async def test_attempts_of_a_removed_member_are_rescheduled_after_lease_expiry(base: Path) -> None:
    """It may keep running them until then, so rescheduling earlier would run a step twice concurrently."""
    async with open_cluster(base) as cluster:
        leader = await cluster.leader()
        await until(lambda: len(leader.member.host.engine.state.members) == 3)
        gate = base / "gate"
        runs = [await cluster.start(GATE, leader, path=str(gate)) for _ in range(6)]
        await until(lambda: starts(gate) == 6)
        state = leader.member.host.engine.state
        gone = next(node for node in cluster.running if node is not leader)
        owned = [step for step in state.steps.values() if step.member == gone.id]
        assert owned
        await leader.member.changes.remove(gone.id)
        still = [0]

        def started_elsewhere() -> bool:
            if starts(gate) > 6:
                return True
            still[0] = gone.member.host.running
            return False

        await until(started_elsewhere)
        assert still == [0], "its steps began elsewhere while it ran them"
        await until(lambda: gone.id not in state.members)
        gone.member.host.new_incarnation()
        with pytest.raises(Rejected) as caught:
            await gone.member.submitter.request(gone.member.host.registration(), 1)
        assert caught.value.reason in ("not_a_member", "no_quorum")
        other = next(node for node in cluster.running if node not in (leader, gone))
        with pytest.raises(Rejected) as caught:
            await other.member.submitter.request(gone.member.host.registration(), 5)
        assert caught.value.reason == "not_a_member"
        open_gate(gate)
        for run_id in runs:
            assert (await cluster.end(leader, run_id)).status == "succeeded"
        assert gone.id not in state.members


async def test_removed_member_gets_work_after_rejoining_before_lease_expiry(base: Path) -> None:
    """Regression test: the new incarnation inherited the old one's exclusion from scheduling."""
    async with open_cluster(base, times=LeaseTimes(lease=20)) as cluster:
        leader = await cluster.leader()
        state = leader.member.host.engine.state
        await until(lambda: len(state.members) == 3)
        gate = base / "gate"
        runs = [await cluster.start(GATE, leader, path=str(gate)) for _ in range(6)]
        await until(lambda: starts(gate) == 6)
        gone = next(node for node in cluster.running if node is not leader)
        assert state.attempts[gone.id]
        await leader.member.changes.remove(gone.id)
        await until(lambda: state.members[gone.id].stopping or state.members[gone.id].draining)
        await gone.kill()
        cluster.network.heal()
        node = cluster.add(gone.id)
        await node.start(())
        await leader.member.changes.join(node.id, node.member.incarnation, "voter", "x:1")
        await until(lambda: state.members[node.id].incarnation == node.member.host.incarnation)
        assert not state.members[node.id].draining
        assert not state.members[node.id].stopping
        runs += [await cluster.start(GATE, leader, path=str(gate)) for _ in range(6)]
        await until(lambda: node.member.host.running > 0)
        open_gate(gate)
        for run_id in runs:
            assert (await cluster.end(leader, run_id)).status == "succeeded"


async def test_new_leader_tracks_time_since_contact_with_the_old_one(base: Path) -> None:
    """Regression test: with no contact recorded, the old leader appeared live until its lease expired."""
    async with open_cluster(base, times=LeaseTimes(lease=20)) as cluster:
        old = await cluster.leader()
        await old.kill()
        leader = await cluster.leader(node.id for node in cluster.running)

        def silence() -> float:
            return leader.member.followers.local_progress()[old.id][1] or 0.0

        before = silence()
        assert before < 10
        await until(lambda: silence() > before + 0.2)


async def test_snapshot_does_not_restart_a_just_finished_attempt(base: Path) -> None:
    """The snapshot shows it as running, because its result has not reached the leader yet."""
    async with open_cluster(base, times=LeaseTimes(lease=20)) as cluster:
        leader = await cluster.leader()
        await until(lambda: len(leader.member.host.engine.state.members) == 3)
        gate = base / "gate"
        runs = [await cluster.start(GATE, leader, path=str(gate)) for _ in range(6)]
        await until(lambda: starts(gate) == 6)
        node = next(node for node in cluster.running if node is not leader and node.member.host.running)
        await cluster.settled()
        await until(lambda: node.store.bounds().applied == leader.member.host.driver.applied)
        cluster.network.isolate(node.id)
        open_gate(gate)
        await until(lambda: not node.member.host.running)
        assert node.member.lease.may_start()
        node.member.host.reset()
        await never(lambda: starts(gate) != 6, 0.1)
        cluster.network.heal()
        for run_id in runs:
            assert (await cluster.end(node, run_id)).status == "succeeded"
        assert starts(gate) == 6
        assert not node.member.host.attempts._settling


async def test_membership_change_is_retried_on_a_new_leader(base: Path) -> None:
    """A new leader considers its followers unreachable until they respond."""
    async with open_cluster(base) as cluster:
        leader = await cluster.leader()
        changes, refused = leader.member.changes, 0
        change = leader.member.host.driver.change_members

        async def hasty(members: Any) -> None:
            nonlocal refused
            refused += 1
            if refused < 3:
                raise Rejected("the cluster refused it", reason="quorum_unreachable")
            await change(members)

        leader.member.host.driver.change_members = hasty  # type: ignore[method-assign, assignment]
        gone = next(node.id for node in cluster.running if node is not leader)
        await changes.remove(gone)
        assert gone not in [member.id for member in leader.member.configuration.members]
        refused = -1000
        with pytest.raises(Rejected) as caught:
            await changes.remove(leader.id)
        assert caught.value.reason == "quorum_unreachable"


async def test_lease_read_needs_no_quorum_while_the_lease_is_valid(tmp_path: Path) -> None:
    config = evolve(CONFIG, election_timeout_seconds=2.0, lease_reads=True)
    async with open_cluster(tmp_path, config=config) as cluster:
        leader = await cluster.leader()
        runs = leader.member.runs
        await runs.fresh()
        cluster.network.isolate(leader.id)
        with trio.fail_after(1):
            await runs.fresh(lease=True)
        with pytest.raises(NoQuorum):
            await runs.fresh(0.2)

        async def lease_is_over() -> bool:
            try:
                await runs.fresh(0.2, lease=True)
            except NoQuorum:
                return True
            return False

        await until(lease_is_over)
