"""Command submission when the leader is missing, slow or changing."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest
import trio
import trio.testing

from graft.api.starts import Start
from graft.engine import Applied
from graft.engine.commands import CLUSTER_VERSION, Command, DrainMember, PauseRun, RevokeTokens, decode_command
from graft.errors import NoQuorum, Rejected, RunConflict
from graft.member.cluster.drivers import ClusterSubmitter
from graft.member.embedded.engine import open_embedded
from graft.transport.rpc import PeerRpc
from graft.transport.rpc_endpoint import RpcReply, RpcRequest
from graft_dsl import compile_text
from tests.support.waiting import pause, until

ROUNDS = 30


class Driver:
    """A fake driver that rejects every proposal immediately."""

    version = CLUSTER_VERSION

    def __init__(self, *, leads: bool, leader: str | None, reason: str) -> None:
        self.leads, self.leader, self.reason = leads, leader, reason
        self.proposed = self.applied = 0
        self.waiting: list[Callable[[], None]] = []

    def propose(self, command: Command, done: Any, refused: Any, *, is_last: bool) -> None:
        self.proposed += 1
        assert self.proposed < 1000, "it spins"
        refused(Rejected("no", reason=self.reason))

    def when_applied(self, index: int, reached: Callable[[], None], refused: Any) -> None:
        self.waiting.append(reached)

    async def wait_role(self) -> None:
        await trio.sleep_forever()


class Host:
    """A fake host that still considers itself the leader."""

    member, leads = "a", True
    attempts = SimpleNamespace(is_last=lambda command: False)

    def __init__(self, driver: Driver) -> None:
        self.driver = driver

    def stamp(self) -> dict[str, Any]:
        return {"now": 0, "wall": 0}


class Nowhere:
    def send(self, *messages: object) -> None:
        pass


async def keeps_calm(driver: Driver) -> None:
    """Assert that a rejected command backs off without starving other tasks."""
    submitter = ClusterSubmitter(cast(Any, Host(driver)), PeerRpc("a", 1, Nowhere()))
    ticks = 0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(submitter.run)
        submitter.submit(DrainMember("a", True))
        for _ in range(10):
            await trio.sleep(0.01)
            ticks += 1
        nursery.cancel_scope.cancel()
    assert ticks == 10
    assert 0 < driver.proposed < 100


async def test_a_leader_that_was_just_deposed_does_not_spin(autojump_clock: object) -> None:
    await keeps_calm(Driver(leads=False, leader=None, reason="not_leader"))


async def test_a_leader_whose_log_is_full_does_not_spin(autojump_clock: object) -> None:
    await keeps_calm(Driver(leads=True, leader="a", reason="overloaded"))


class InlineDriver(Driver):
    """A fake driver that applies a last proposal at once, and any other in a later iteration of the event loop."""

    def propose(self, command: Command, done: Any, refused: Any, *, is_last: bool) -> None:
        applied = Applied(0, is_last, None, ())
        if is_last:
            done(applied)
        else:
            trio.lowlevel.current_trio_token().run_sync_soon(done, applied)


@pytest.mark.parametrize(("is_lone", "has_other_work"), [(True, False), (True, True), (False, False)])
async def test_only_a_lone_request_to_an_idle_member_is_applied_without_yielding(
    monkeypatch: pytest.MonkeyPatch, is_lone: bool, has_other_work: bool
) -> None:
    monkeypatch.setattr("graft.member.cluster.drivers.claim_lone_request", lambda: is_lone)
    host = Host(InlineDriver(leads=True, leader="a", reason=""))
    host.attempts = SimpleNamespace(is_last=lambda command: False, has_other_work=has_other_work)
    submitter = ClusterSubmitter(cast(Any, host), PeerRpc("a", 1, Nowhere()))
    is_inline = is_lone and not has_other_work
    with trio.testing.assert_no_checkpoints() if is_inline else trio.testing.assert_checkpoints():
        applied = await submitter.request(DrainMember("a", True))
    assert applied.result is is_inline


class EndingLeader:
    """A fake leader that rejects the first command as stopping, then accepts the retry as its successor."""

    rpc: PeerRpc

    def __init__(self) -> None:
        self.request_count = 0

    def send(self, *messages: object) -> None:
        for request in messages:
            assert isinstance(request, RpcRequest)
            self.request_count += 1
            fate = (0, None, None, "stopping", "the process is") if self.request_count == 1 else (7, None, None, "", "")
            self.rpc.receive(RpcReply("b", "a", request.incarnation, request.number, msgspec.msgpack.encode([fate])))


async def test_command_is_retried_when_the_leader_is_stopping(autojump_clock: object) -> None:
    """Regression test: a registering member mistook the rejection for its own shutdown."""
    leader, host = EndingLeader(), Host(Driver(leads=False, leader="b", reason="not_leader"))
    host.leads = False
    leader.rpc = PeerRpc("a", 1, leader)
    submitter = ClusterSubmitter(cast(Any, host), leader.rpc)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(submitter.run)
        submitter.submit(DrainMember("a", True))
        await submitter.flushed()
        nursery.cancel_scope.cancel()
    assert leader.request_count == 2


async def test_submit_during_shutdown_does_not_crash() -> None:
    """Submissions race with task cancellation. Repeat, since Trio's scheduling order is random."""
    driver = Driver(leads=False, leader="b", reason="not_leader")

    async def submit_repeatedly(submitter: ClusterSubmitter) -> None:
        for _ in range(20):
            submitter.queue._in_flight.clear()  # every command is sent at once
            submitter.submit(DrainMember("a", True))
            await trio.lowlevel.cancel_shielded_checkpoint()

    for _ in range(ROUNDS):
        host = Host(driver)
        host.leads = False
        submitter = ClusterSubmitter(cast(Any, host), PeerRpc("a", 1, Nowhere()))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(submitter.run)
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(submit_repeatedly, submitter)
            nursery.cancel_scope.cancel()


def follower() -> ClusterSubmitter:
    """Return the submitter of a member whose leader never responds."""
    host = Host(Driver(leads=False, leader="b", reason=""))
    host.leads = False
    return ClusterSubmitter(cast(Any, host), PeerRpc("a", 1, Nowhere()))


async def test_request_after_shutdown_is_rejected(autojump_clock: object) -> None:
    """No task is left to process it."""
    submitter = follower()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(submitter.run)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    with trio.fail_after(3600), pytest.raises(Rejected, match="stopping"):
        await submitter.request(DrainMember("a", True))


@pytest.mark.parametrize("is_late", [False, True])
async def test_request_completes_once_on_local_apply_or_timeout(autojump_clock: object, is_late: bool) -> None:
    leader, host = EndingLeader(), Host(Driver(leads=False, leader="b", reason=""))
    host.leads = False
    leader.rpc = PeerRpc("a", 1, leader)
    submitter = ClusterSubmitter(cast(Any, host), leader.rpc)
    ends: list[Applied | Exception] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(submitter.run)
        submitter.queue.request(DrainMember("a", True), ends.append)
        await until(lambda: host.driver.waiting)
        assert not ends, "it is applied at the leader, and not here"
        if is_late:
            await until(lambda: ends)
        host.driver.waiting.pop()()
        nursery.cancel_scope.cancel()
    assert list(map(type, ends)) == [NoQuorum if is_late else Applied]


class Slow:
    """An unresponsive leader that records the time and size of each request."""

    def __init__(self) -> None:
        self.came: list[tuple[float, int]] = []  # seconds, bytes

    def send(self, *messages: object) -> None:
        for message in messages:
            assert isinstance(message, RpcRequest)
            self.came.append((trio.current_time(), len(message.body)))


class Deaf:
    """An unresponsive leader that records the run of each command."""

    def __init__(self) -> None:
        self.runs: list[int] = []

    def send(self, *messages: object) -> None:
        for message in messages:
            assert isinstance(message, RpcRequest)
            self.runs += [cast(PauseRun, decode_command(item)).run for item in msgspec.msgpack.decode(message.body)]


async def test_unanswered_commands_are_resent_in_order(autojump_clock: object) -> None:
    """Regression test: the order depended on memory addresses, which made simulations nondeterministic."""
    deaf, host = Deaf(), Host(Driver(leads=False, leader="b", reason=""))
    host.leads = False
    submitter = ClusterSubmitter(cast(Any, host), PeerRpc("a", 1, deaf))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(submitter.run)
        for run in range(10):
            await trio.sleep(0.01)
            submitter.submit(PauseRun(run, "", now=0, wall=0))
        await trio.sleep(3)
        nursery.cancel_scope.cancel()
    assert deaf.runs == 2 * list(range(10))


async def test_retries_do_not_flood_a_slow_leader(autojump_clock: object) -> None:
    """Regression test: resending everything every two seconds overloaded the leader until it lost its followers."""
    driver = Driver(leads=False, leader="b", reason="")
    host = Host(driver)
    host.leads = False
    slow = Slow()
    submitter = ClusterSubmitter(cast(Any, host), PeerRpc("a", 1, slow))
    large = PauseRun(1, "x" * 900_000, now=0, wall=0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(submitter.run)
        for _ in range(33):
            submitter.submit(large)
        await trio.sleep(1)
        assert 1_000_000 < sum(size for _, size in slow.came) < 4_000_000
        for _ in range(19):
            await trio.sleep(1)
        assert sum(size for _, size in slow.came) < 30_000_000
        nursery.cancel_scope.cancel()


class Twice:
    """A submitter that simulates a lost response by sending each request twice and returning the second result."""

    def __init__(self, real: Any) -> None:
        self.real, self.submit = real, real.submit

    async def request(self, command: Command) -> Any:
        await self.real.request(command)
        return await self.real.request(command)


SLEEPS = """
graft = 1
name = "f"
[nodes.a]
sleep = "1h"
"""
FAILS = """
graft = 1
name = "f"
[nodes.a]
fail = "no"
"""


async def test_applying_twice_is_not_a_failure(tmp_path: Path) -> None:
    plan = compile_text(SLEEPS, filename="flow.toml", base=tmp_path).plan
    failing = compile_text(FAILS, filename="flow.toml", base=tmp_path).plan
    async with open_embedded(tmp_path / "data", ephemeral=True) as engine:
        engine.host.submitter = twice = Twice(engine.host.submitter)
        run_id = await engine.start_run(Start(plan, {}, base=tmp_path, run_id="r"))
        run = next(iter(engine.host.engine.state.live_runs()))
        await twice.real.request(PauseRun(run.no, "interrupted", **engine.host.stamp()))
        await engine.resume(run_id)
        with pytest.raises(RunConflict):
            await engine.resume(run_id)
        await engine.cancel(run_id)
        await engine.wait_end(run_id)
        with pytest.raises(RunConflict):
            await engine.cancel(run_id)
        run_id = await engine.start_run(Start(failing, {}, base=tmp_path))
        await engine.wait_end(run_id)
        await engine.retry(run_id)
        assert engine.summary(run_id).generation == 2
        await engine.wait_end(run_id)
        assert engine.status(run_id) == "failed"


async def test_stale_resume_does_not_undo_a_later_pause(tmp_path: Path) -> None:
    """The duplicate reaches the leader after the run has been resumed and paused again."""
    plan = compile_text(SLEEPS, filename="flow.toml", base=tmp_path).plan
    async with open_embedded(tmp_path / "data", ephemeral=True) as engine:
        run_id = await engine.start_run(Start(plan, {}, base=tmp_path, run_id="r"))
        real = engine.host.submitter
        requests: list[Command] = []

        class Noting:
            async def request(self, command: Command) -> Any:
                requests.append(command)
                return await real.request(command)

        run = next(iter(engine.host.engine.state.live_runs()))
        await real.request(PauseRun(run.no, "person", **engine.host.stamp()))
        engine.host.submitter = Noting()  # type: ignore[assignment]
        await engine.resume(run_id)
        engine.host.submitter = real
        await pause(0.01)  # the two pauses have different times
        await real.request(PauseRun(run.no, "person", **engine.host.stamp()))
        (late,) = requests
        assert (await real.request(late)).refused == "the run was paused again since"
        assert engine.summary(run_id).paused == "person"
        await engine.resume(run_id)
        assert engine.summary(run_id).paused == ""


@pytest.mark.parametrize(("current", "error"), [(18, "requires cluster version 19"), (19, "did not respond")])
async def test_follower_forwards_only_what_the_current_version_allows(current, error, autojump_clock, monkeypatch):
    monkeypatch.setattr(RevokeTokens, "since_version", 19)

    class Lagging(Driver):
        version = 18

        async def read_index(self, patient):
            self.version = current

    host = Host(Lagging(leads=False, leader="b", reason="not_leader"))
    host.leads = False
    submitter = ClusterSubmitter(host, PeerRpc("a", 1, Nowhere()))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(submitter.run)
        with pytest.raises(Rejected, match=error):
            await submitter.request(RevokeTokens(("id",)))
        nursery.cancel_scope.cancel()
