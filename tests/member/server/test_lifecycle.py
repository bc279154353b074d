"""The lifecycle of `graft serve` members, run in process with loopback gRPC, worker hosts and real directories."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import evolve

from graft.api.json_records import member_record
from graft.api.starts import Start
from graft.cli.commands.inspection import inbox
from graft.client import Client
from graft.config import Settings
from graft.engine.commands import CLUSTER_VERSION, FLOOR_VERSION, RULES
from graft.engine.driver.host import MAX_WAITING_BYTES
from graft.errors import GraftError, NotReady, Rejected, StorageError, Unreachable, UsageError
from graft.member.embedded.engine import open_embedded
from graft.member.server import background, configuration, process
from graft.member.server import identity as identity_module
from graft.member.server.identity import ensure_identity, load_identity
from graft.member.server.process import open_member_process
from graft.raft.driver.bootstrap import sole_member
from graft.raft.driver.driver import RaftDriver
from graft.storage.store import open_store
from graft.use_cases.cluster.members import member_health, wait_until_ready
from graft.use_cases.cluster.server_process import root_cause
from graft.use_cases.connections.data_directory import has_owner
from graft.use_cases.connections.location import Location
from graft.worker.hosts.pool import open_hosted_worker
from graft_dsl import compile_text
from tests.member.server.harness import FLOW, Field
from tests.support.forking import graft_command
from tests.support.waiting import never, until


@pytest.fixture
def field(tmp_path: Path) -> Field:
    return Field(tmp_path, "abcd")


async def double(client: Client, base: Path, x: int) -> Any:
    plan = compile_text(FLOW, filename="flow.toml", base=base).plan
    run_id = await client.start(plan, {"x": x}, base=base)
    view = await client.wait(run_id)
    assert view.status == "succeeded", view
    return view.outputs["result"]


async def test_result_buffer_is_configurable(field: Field) -> None:
    assert field.settings("a", "a").engine.result_buffer == MAX_WAITING_BYTES
    async with field.open("a", "a", **{"engine.result_buffer": "16MiB"}) as serving:
        assert serving.member.host.max_waiting_bytes == 16 << 20


async def test_three_founders_and_one_that_joins(field: Field, tmp_path: Path) -> None:
    with trio.fail_after(90):
        async with field.together("abc") as serving:
            clusters = {server.identity.cluster for server in serving.values()}
            assert len(clusters) == 1
            async with field.client("a") as client:
                assert await double(client, tmp_path, 4) == 8
            async with field.open("d") as joined, field.client("a") as client:
                assert {joined.identity.cluster} == clusters
                await until(lambda: any(m.id == "d" and m.role == "voter" for m in joined.member.configuration.members))
                members = {member.id: member for member in await client.members()}
                assert set(members) == set("abcd")
                assert members["d"].address == field.address["d"]
                assert (await client.drain("a")).text == "a is draining"
                assert (await client.set_role("c", "executor")).text == "c is executor"  # as in `graft member demote`
                for _ in range(2):
                    assert (await client.transfer("d")).text == "d is the leader"
                await client.remove_member("a")
                async with field.client("b", "d") as other:
                    assert await double(other, tmp_path, 5) == 10
                    assert {member.id for member in await other.members()} == set("bcd")
                await until(lambda: "a was removed from the cluster" in field.ended.get("a", ""))


async def test_local_data_directory_becomes_the_first_member(field: Field, tmp_path: Path) -> None:
    """Its runs are preserved, and empty members can join it."""
    plan = compile_text(FLOW, filename="flow.toml", base=tmp_path).plan
    async with open_embedded(tmp_path / "a") as embedded:
        old = await embedded.start_run(Start(plan, {"x": 1}, base=tmp_path))
        await embedded.wait_end(old)
    with trio.fail_after(60):
        async with field.open("a") as first, field.client("a") as client:
            assert (await client.get(old)).outputs == {"result": 2}
            assert [member.id for member in await client.members()] == ["a"]
            async with field.open("b", **{"discovery.peers": [field.address["a"]]}) as second:
                assert second.identity.cluster == first.identity.cluster
                await second.member.runs.fresh()
                assert second.member.runs.run_view(old).outputs == {"result": 2}
                assert await double(client, tmp_path, 3) == 6
                await until(lambda: any(m.id == "b" and m.role == "voter" for m in second.member.configuration.members))
    with pytest.raises(UsageError, match="belongs to a member of a cluster"):
        async with open_embedded(tmp_path / "a"):
            pass


async def test_member_validates_its_certificate_at_startup(field: Field) -> None:
    with pytest.raises(UsageError, match=r"b.crt identifies graft://test/member/b, expected a"):
        async with field.open("a", "a", **field.certificate_of("b")):
            raise AssertionError("it took part")
    assert field.lines == []


async def test_startup_errors_are_reported(field: Field, tmp_path: Path) -> None:
    with trio.fail_after(60):
        async with field.open("a", "a"):
            with pytest.raises(StorageError, match="held"):
                async with field.open("a", "a"):
                    pass
            taken = evolve(field.settings("b", "b"), transport=field.settings("a", "a").transport)
            with pytest.raises((OSError, UsageError)) as caught:
                async with open_member_process(taken, peers=tuple, log=print, audit=print):
                    pass
            assert field.address["a"] in str(caught.value)
        settings = evolve(field.settings("a", "a"), node_id="x")
        with pytest.raises(UsageError, match="belongs to the member a"):
            async with open_member_process(settings, peers=tuple, log=print, audit=print):
                pass


async def _exit_reason(field: Field, settings: Settings, *peers: str) -> str:
    reason = ""
    try:
        async with open_member_process(settings, peers=lambda: peers, log=field.log, audit=field.audited.append):
            await trio.sleep_forever()
    except* UsageError as group:
        reason = str(root_cause(group))
    return reason


async def test_impostor_cannot_found_a_cluster(field: Field, monkeypatch: pytest.MonkeyPatch) -> None:
    """The member's own certificate check is disabled, since an attacker would skip it."""
    monkeypatch.setattr("graft.security.reloading.check_certificate", lambda *arguments: None)
    certificate = field.certificate_of("d")
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:

            async def open_error(name: str, **more: Any) -> None:
                async with field.open(name, "abc", **more):
                    raise AssertionError(f"{name} is in a cluster with an impostor")

            nursery.start_soon(open_error, "a")
            nursery.start_soon(open_error, "b")
            nursery.start_soon(partial(open_error, "c", **certificate))
            reason = "the peer claims to be c, but its certificate identifies d"
            await until(lambda: sum(reason in line and "waiting for c" in line for line in field.lines) > 1)
            await until(lambda: sum("d claims to be c" in line for line in field.lines) > 0)
            await never(lambda: any(load_identity(field.base / name).cluster for name in "abc"), 1)
            nursery.cancel_scope.cancel()
        texts = {(record.reason, record.identity, record.text) for record in field.audited}
        assert ("identity", "d", reason) in texts
        assert ("identity", "d", "d claims to be c") in texts


@pytest.mark.release
@pytest.mark.parametrize("victim", [pytest.param("a", marks=pytest.mark.release), "c"])
async def test_copied_data_directory_is_rejected(field: Field, tmp_path: Path, victim: str) -> None:
    """Cover the dialling side (`a`) and the accepting side (`c`). The original keeps running."""
    with trio.fail_after(120):
        async with field.together("abc"), field.client("b") as client:
            assert await double(client, tmp_path, 4) == 8
        shutil.copytree(tmp_path / victim, tmp_path / "copy")
        async with field.together("abc") as serving, field.client("b") as client:
            again = field.settings(victim, "abc", **{"storage.directory": str(tmp_path / "copy")})
            again = evolve(again, transport=evolve(again.transport, listen_port=0))
            error = await _exit_reason(field, again)
            assert f"{victim} is already running with the same data directory" in error
            assert "join with an empty data directory" in error
            assert await double(client, tmp_path, 5) == 10
            assert serving[victim].identity == load_identity(tmp_path / "copy")
            assert {member.id for member in await client.members()} == set("abc")
            assert "duplicate" in {record.reason for record in field.audited}


async def test_duplicate_is_detected_before_joining(field: Field, tmp_path: Path) -> None:
    """There is no cluster yet, so the two processes detect each other by probing."""
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:

            async def wait() -> None:
                async with field.open("a", "ab"):
                    raise AssertionError("b is not there")

            nursery.start_soon(wait)
            await until(lambda: any("a listens on" in line for line in field.lines))
            shutil.copytree(tmp_path / "a", tmp_path / "copy", ignore=shutil.ignore_patterns("socket"))
            again = field.settings("a", "ab", **{"storage.directory": str(tmp_path / "copy")})
            again = evolve(again, transport=evolve(again.transport, listen_port=0))
            error = await _exit_reason(field, again, field.address["a"])
            assert [record.reason for record in field.audited] == ["duplicate"]
            assert "a is already running with the same data directory" in error
            nursery.cancel_scope.cancel()


async def _put_back(field: Field, client: Client, tmp_path: Path) -> str:
    """Restart c from a stale copy of its directory, and return the error that stops it, or "".

    Only a leader in the same term can detect the rollback, and a busy machine may trigger an election.
    """
    directory, old = tmp_path / "c", tmp_path / "old"
    async with field.open("c"):
        await double(client, tmp_path, 1)
    shutil.copytree(directory, old)
    async with field.open("c") as serving:
        await double(client, tmp_path, 2)
        applied = (await client.status()).applied
        await until(lambda: serving.member.host.driver.applied >= applied)
    shutil.rmtree(directory)
    old.rename(directory)
    reason = ""
    try:
        with trio.move_on_after(15):
            async with field.open("c"):
                await trio.sleep_forever()
    except* StorageError as group:
        reason = str(root_cause(group))
    return reason


@pytest.mark.release
async def test_rolled_back_directory_is_rejected_permanently(field: Field, tmp_path: Path) -> None:
    with trio.fail_after(150):
        async with field.together("ab"), field.client("a", "b") as client:
            for _ in range(5):
                if result := await _put_back(field, client, tmp_path):
                    break
            assert "this data directory has lost acknowledged writes: c acknowledged the log up to entry" in result
            assert "empty it, and the member will rejoin" in result
            assert ("forgotten", "c") in {(record.reason, record.identity) for record in field.audited}
            assert load_identity(tmp_path / "c").forgot
            with pytest.raises(StorageError, match="has lost acknowledged writes"):
                async with field.open("c"):
                    raise AssertionError("it took part")
            shutil.rmtree(tmp_path / "c")
            async with field.open("c"):
                assert await double(client, tmp_path, 3) == 6
                assert {member.id for member in await client.members()} == set("abc")


@pytest.mark.release
async def test_graceful_stop_and_restart_update_liveness_immediately(field, tmp_path, monkeypatch):
    """If a stopped member appeared live until lease expiry, a rolling restart could stop the next too early."""
    seen_live = set()

    def observe(member, original=background.observe):
        sample = original(member)
        seen_live.update((member.id, name) for name, registration in sample.registered.items() if registration.live)
        return sample

    monkeypatch.setattr(background, "observe", observe)
    with trio.fail_after(90):
        async with field.together("abc") as serving:
            leader: Any = serving["a"].member.host.driver.leader
            follower, other = (name for name in "abc" if name != leader)
            async with field.client(other) as client, AsyncExitStack() as again:
                assert await double(client, tmp_path, 1) == 2
                for name in (follower, leader):
                    await until(lambda name=name: (other, name) in seen_live)  # The log compares samples.
                    await serving[name].stop()
                    field.scopes[name].cancel()
                    members = {member.id: member for member in await client.members()}
                    assert {id: member.live for id, member in members.items()} == {id: id != name for id in "abc"}
                    with pytest.raises(GraftError, match=f"{name} has not joined after 0.5 s: it is down"):
                        await wait_until_ready(client, name, 0.5)
                    await until(lambda name=name: f"{name} has stopped" in field.lines)
                    await until(lambda name=name: not has_owner(str(field.base / name)))
                    last = members[other].match
                    await again.enter_async_context(field.open(name))
                    status = await wait_until_ready(client, name, 60)
                    assert status.live
                    assert status.match >= last > 0
                    await until(lambda name=name: f"{name} has registered" in field.lines)
                await until(lambda: sum(" became leader in term " in line for line in field.lines) > 1)
                assert any(line.startswith(f"following {leader} in term ") for line in field.lines)
                assert not any("declared dead" in line for line in field.lines)


STOPPED = """
graft = 1
name = "stopped"
[nodes.long]
run = "echo $$ > pid; mv pid runs; exec sleep 3600"
"""


async def test_step_terminated_with_its_member_is_lost(field: Field, tmp_path: Path) -> None:
    """Only the member and the step are stopped here. See `tests/worker/test_lost_attempts.py` for a service-wide
    SIGTERM.
    """
    with trio.fail_after(60):
        async with field.together("a", **{"engine.drain_timeout": "1h"}) as serving, field.client("a") as client:
            plan = compile_text(STOPPED, filename="flow.toml", base=tmp_path).plan
            run_id = await client.start(plan, base=tmp_path)
            await until((tmp_path / "runs").exists)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(serving["a"].stop)
                await until(lambda: serving["a"].member.host.attempts.is_stopping)
                os.kill(int((tmp_path / "runs").read_text()), signal.SIGTERM)

                async def given_back() -> bool:
                    view = await client.get(run_id)
                    (step,) = view.steps
                    assert (view.status, step.error) == ("running", None)
                    return step.status in ("queued", "waiting")

                await until(given_back)


async def test_requests_during_shutdown_raise_not_ready(
    field: Field, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server stops last. Requests in that window used to get an internal error, which clients do not retry."""
    plan = compile_text(FLOW, filename="double.toml", base=tmp_path).plan
    refused: list[Any] = []

    @asynccontextmanager
    async def open_worker(*arguments: Any) -> AsyncIterator[Any]:
        async with open_hosted_worker(*arguments) as worker:
            yield worker
            async with field.client("a", patience_seconds=0) as client:
                for call in (partial(client.start, plan, {"x": 1}), client.list, client.status):
                    with pytest.raises(NotReady, match="a is stopping"):
                        await call()
                    refused.append(call)

    monkeypatch.setattr(process, "open_hosted_worker", open_worker)
    async with field.open("a", "a"):
        pass
    assert len(refused) == 3


@pytest.mark.release
async def test_peer_liveness_is_unknown_without_a_quorum(field: Field) -> None:
    with trio.fail_after(90):
        async with field.together("abc") as serving, field.client("a") as client:
            me = serving["a"].member
            await until(lambda: me.lease.holds and sum(" in term " in line for line in field.lines) >= len(serving))
            for name in "bc":
                field.scopes[name].cancel()
            await until(lambda: me.host.driver.leader is None)
            members = {member.id: member for member in await client.members(stale=True)}
            assert {id: member_health(member) for id, member in members.items()} == {
                "a": "live",
                "b": "unknown",
                "c": "unknown",
            }
            assert member_record(members["b"], stale=True)["live"] is None
            assert not (await client.status()).has_quorum
            for text in ("no leader is known (", "lease expired: no steps were stopped"):
                await until(lambda text=text: any(line.startswith(text) for line in field.lines))


@pytest.mark.release
async def test_follower_reports_peer_progress(field: Field) -> None:
    with trio.fail_after(90):
        async with field.together("abc", **{"engine.lease": "20s"}) as serving:
            leader = serving["a"].member.host.driver.leader
            other = next(name for name in "abc" if name != leader)
            async with field.client(other) as client:
                for name in "abc":
                    assert (await wait_until_ready(client, name, 60)).match > 0
                with pytest.raises(GraftError, match=r"x has not joined after 0\.2 s: there is no such member"):
                    await wait_until_ready(client, "x", 0.2)
                dead = next(name for name in "abc" if name not in (leader, other))
                field.scopes[dead].cancel()
                seen: list[str] = []

                async def silent() -> bool:
                    seen.extend(member_health(member) for member in await client.members() if member.id == dead)
                    return "silent" in seen

                await until(silent)
                assert "down" not in seen


async def test_unreachable_cluster(field: Field) -> None:
    with pytest.raises(Unreachable):
        async with field.client("a", patience_seconds=0.2) as client:
            await client.status()


async def test_founder_reports_the_members_it_waits_for(field: Field) -> None:
    """Regression test: the client reported only the last address, and the log repeated each address."""
    async with trio.open_nursery() as nursery:

        async def keep() -> None:
            async with field.open("b", "ab"):
                raise AssertionError("it founded a cluster alone")

        nursery.start_soon(keep)
        await until(lambda: any("waiting for a" in line for line in field.lines))
        with trio.fail_after(60), pytest.raises(NotReady) as caught:
            async with field.client("b", "a", patience_seconds=1) as client:
                await client.status()
        nursery.cancel_scope.cancel()
    assert caught.value.exit_code == 6
    assert "b has not joined a cluster yet: waiting for a" in caught.value.message
    assert f"{field.address['a']}: cannot connect" in str(caught.value.hint)
    twice = f"{field.address['a']}: {field.address['a']}"
    assert twice not in str(caught.value) + "".join(field.lines)


async def test_a_new_cluster_serves_no_client_before_its_version_is_set(field, monkeypatch):
    raise_version, is_raising, may_raise = RaftDriver.raise_version, trio.Event(), trio.Event()

    async def raise_later(driver, version):
        is_raising.set()
        await may_raise.wait()
        return await raise_version(driver, version)

    monkeypatch.setattr(RaftDriver, "raise_version", raise_later)
    monkeypatch.setattr("graft.member.cluster.member.BOOTSTRAP_LIMIT_SECONDS", 600)

    async def keep():
        async with field.open("a", "a"):
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep)
        await is_raising.wait()
        with pytest.raises(NotReady):
            async with field.client("a", patience_seconds=0.5) as client:
                await client.status()
        may_raise.set()
        async with field.client("a") as client:
            assert (await client.status()).cluster_version == CLUSTER_VERSION
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("role", "roles"),
    [("voter", ["voter", "executor"]), ("executor", ["voter", "executor"]), ("executor", ["executor"])],
)
async def test_added_member_joins_with_the_requested_role(field: Field, role: str, roles: list[str]) -> None:
    """Regression test: `graft member add --role executor` checked the role only after the member had joined."""
    async with trio.open_nursery() as nursery:
        with trio.fail_after(60):
            async with field.open("a", "a"), field.client("a") as client:
                nursery.start_soon(field.wait_to_be_added, "b", roles)
                await until(lambda: any("b listens on" in line for line in field.lines))
                assert (await client.add_member("b", field.address["b"], role)).text == f"b joins as {role}"
                members = {member.id: member.role for member in await client.members()}
                assert (members["b"] == "executor") is (role == "executor")
                with pytest.raises(UsageError, match=f"b has joined as {role}, not as"):
                    await client.add_member("b", field.address["b"], "voter" if role == "executor" else "executor")
                nursery.cancel_scope.cancel()


async def test_client_can_request_lease_reads(field: Field, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    requests: list[bool] = []
    read_index = RaftDriver.read_index

    async def noted(self: RaftDriver, *, lease: bool = False, **more: Any) -> int:
        requests.append(lease)
        return await read_index(self, lease=lease, **more)

    monkeypatch.setattr(RaftDriver, "read_index", noted)
    with trio.fail_after(60):
        async with field.open("a", "a", **{"engine.lease_reads": True}) as serving:
            assert serving.member.host.environment.config.lease_reads
            async with field.client("a", read="lease") as client, field.client("a") as other:
                await client.list()
                assert True in requests
                requests.clear()
                await other.list()
                await client.list(stale=True)
    assert True not in requests  # the member itself reads, too, but not by lease
    assert requests


@pytest.mark.parametrize(("role", "roles"), [("voter", ["executor"]), ("executor", ["voter"])])
async def test_disallowed_role_is_rejected(field: Field, role: str, roles: list[str]) -> None:
    async with trio.open_nursery() as nursery:
        with trio.fail_after(60):
            async with field.open("a", "a"), field.client("a") as client:
                nursery.start_soon(field.wait_to_be_added, "b", roles)
                await until(lambda: any("b listens on" in line for line in field.lines))
                with pytest.raises(UsageError, match=f"b cannot join as {role}: its settings only allow {roles[0]}"):
                    await client.add_member("b", field.address["b"], role)
                assert [member.id for member in await client.members()] == ["a"]
                nursery.cancel_scope.cancel()


async def test_unjoined_directory_keeps_runs_from_local_use(field: Field, tmp_path: Path) -> None:
    """After a `graft serve` that found no cluster and then a `graft run`, the directory is no longer empty."""
    plan = compile_text(FLOW, filename="flow.toml", base=tmp_path).plan
    with trio.fail_after(60):
        with trio.move_on_after(1):
            async with field.open("a"):
                raise AssertionError("there is no cluster")
        assert load_identity(tmp_path / "a").cluster == ""
        async with open_embedded(tmp_path / "a") as embedded:
            old = await embedded.start_run(Start(plan, {"x": 1}, base=tmp_path))
            await embedded.wait(old)
        async with field.open("a"), field.client("a") as client:
            assert [run.run_id for run in await client.list()] == [old]


@pytest.mark.parametrize("died_at", ["adopt", "save_identity"])
async def test_adoption_resumes_after_a_crash(
    field: Field, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, died_at: str
) -> None:
    """Crash both before and after the write."""
    async with open_embedded(tmp_path / "a"):
        pass
    settings = field.settings("a", ())
    real = getattr(identity_module, died_at)
    for is_done in (False, True):

        def die(*arguments: Any, is_done: bool = is_done) -> None:
            if is_done:
                real(*arguments)
            raise InterruptedError

        with closing(open_store(tmp_path / "a")) as store:
            monkeypatch.setattr(identity_module, died_at, die)
            if not (is_done and died_at == "adopt" and load_identity(tmp_path / "a")):
                with pytest.raises(InterruptedError):
                    ensure_identity(tmp_path / "a", store, settings)
    monkeypatch.setattr(identity_module, died_at, real)
    with closing(open_store(tmp_path / "a")) as store:
        identity = ensure_identity(tmp_path / "a", store, settings)
        assert identity.member == "a"
        assert identity.founders == (sole_member(store),)
        assert ensure_identity(tmp_path / "a", store, settings) == identity


async def finalize(field: Field, name: str, *more: str) -> tuple[int, str]:
    """Run `graft member finalize-upgrade` against a member, and return the exit code and output."""
    files = {"--tls-ca": field.files.authority, "--tls-cert": field.files.certificate, "--tls-key": field.files.key}
    at = ["--server", field.address[name], *(str(word) for pair in files.items() for word in pair)]
    words = [*graft_command(), "member", "finalize-upgrade", *more, *at]
    done = await trio.run_process(words, capture_stdout=True, stderr=subprocess.STDOUT, check=False)
    return done.returncode, done.stdout.decode()


@pytest.mark.release
async def test_finalizing_an_upgrade_requires_support_from_all_members(
    field: Field, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Members are upgraded one at a time, and the command fails until the last one is."""
    old, new = CLUSTER_VERSION, CLUSTER_VERSION + 1
    with trio.fail_after(120):
        async with field.open("a", "a"), field.client("a") as client:
            await raised_to(client, old)  # a new cluster starts at its founders' version
        monkeypatch.setattr(configuration, "VERSION", new)
        async with field.open("a"), field.client("a") as client:
            monkeypatch.setattr(configuration, "VERSION", old)
            to_a = {"discovery.peers": [field.address["a"]]}
            async with field.open("b", **to_a):
                await until(lambda: any("b joined the cluster" in line for line in field.lines))
                await all_up(client, 2)
                assert not await client.inbox()
                code, output = await finalize(field, "a")
                assert code == 2
                assert f"cannot raise the cluster version from {old} to {new}: b supports only version {old}" in output
                with pytest.raises(Rejected, match=f"these members do not support version {new}: b"):
                    await client.raise_version(new)
            monkeypatch.setattr(configuration, "VERSION", new)
            async with field.open("b", **to_a):
                await all_up(client, 2, version=new)
                assert [item.kind for item in await client.inbox()] == ["upgrade"]
                code, output = await finalize(field, "b", "--plan")
                assert (code, (await client.status()).cluster_version) == (0, old)
                assert f"version from {old} to {new}, which all members support (a, b)" in output
                assert "this cannot be undone" in output
                code, output = await finalize(field, "b")
                assert (code, output.splitlines()[-1]) == (0, f"the cluster's version is {new}")
                assert (await client.status()).cluster_version == new
                assert "nothing to do" in (await finalize(field, "a"))[1]
            monkeypatch.setattr(configuration, "VERSION", old)
            with pytest.raises(GraftError, match=f"runs at version {new}, this program understands 1 to {old}"):
                async with field.open("b", **to_a):
                    await trio.sleep_forever()


@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_the_first_run_at_a_new_version_has_its_rules(field, monkeypatch, is_upgraded):
    """A registration brings the rules, and the lease would repeat it only after a while."""
    if is_upgraded:
        with monkeypatch.context() as patch:
            patch.setattr(configuration, "VERSION", FLOOR_VERSION)
            async with field.open("a", "a"):
                pass
    async with field.open("a", "a", **{"engine.lease": "120s"}) as serving, field.client("a") as client:
        state = serving.member.host.engine.state
        if is_upgraded:
            assert state.meta.rules < RULES
            await client.raise_version()
        assert state.meta.rules == RULES


async def raised_to(client: Client, version: int) -> None:
    """Wait until the cluster reaches `version`."""

    async def raised() -> bool:
        return (await client.status()).cluster_version == version

    await until(raised)


async def all_up(client: Client, count: int, *, version: int = 0) -> None:
    """Wait until `count` members are live and all support `version`."""

    async def up() -> bool:
        members = await client.members()
        return len(members) == count and all(member.live and member.version >= version for member in members)

    await until(up)


async def test_the_log_and_the_inbox_of_a_single_member_ask_to_finalize(field, monkeypatch):
    monkeypatch.setattr(configuration, "VERSION", FLOOR_VERSION)
    async with field.open("a", "a"), field.client("a") as client:
        assert not await client.inbox()
    monkeypatch.setattr(configuration, "VERSION", CLUSTER_VERSION)
    async with field.open("a"), field.client("a") as client:
        await until(lambda: any("run `graft member finalize-upgrade`" in line for line in field.lines))
        (item,) = await until(client.inbox)
        assert "graft member finalize-upgrade" in str(list(inbox.lines(item, 0, Location())))
        assert (await finalize(field, "a"))[0] == 0
        assert not await client.inbox()
