"""Probing, joining and address tracking."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from graft import raft
from graft.config import load
from graft.errors import StorageError, UsageError
from graft.member.server.background import REMOVAL_GRACE_SECONDS, announce, describe_wait, track_addresses
from graft.member.server.configuration import host_settings
from graft.member.server.identity import DirectoryIdentity
from graft.member.server.join_handler import JoinHandler
from graft.member.server.prober import Prober, Profile
from graft.member.server.process import open_member_process
from graft.transport.calls import anonymous_caller
from graft.transport.proto import graft_pb2 as pb
from graft.transport.server import open_server
from tests.member.server.harness import NAME


def profile(*founders: str) -> Profile:
    return Profile(NAME, "a:1", 1, founders)


class Configured:
    """A fake joining member, with the configuration that `track_addresses` reads."""

    id = "c"

    def __init__(self, *ids: str) -> None:
        self.configuration = raft.Configuration(tuple(raft.RaftMember(id, 1) for id in ids))
        self.changes = SimpleNamespace(is_committed=True)
        self.host = SimpleNamespace(
            engine=SimpleNamespace(state=SimpleNamespace(members={})), driver=SimpleNamespace(leader=None, version=1)
        )


class Dialled:
    """A fake hub that records peer addresses. `connected` applies to all peers."""

    def __init__(self) -> None:
        self.at: dict[str, str] = {}
        self.set_address, self.forget = self.at.__setitem__, self.at.pop
        self.connected = False

    def statuses(self) -> list[SimpleNamespace]:
        return [SimpleNamespace(member=id, connected=self.connected) for id in self.at]


def test_uncontacted_joiner_reports_its_advertised_address() -> None:
    """The configured address may be unreachable from the other members."""
    member: Any = Configured()
    member.host.orchestrator = SimpleNamespace(capacity=SimpleNamespace(address="10.0.0.9:7400"))
    assert "must reach this member at 10.0.0.9:7400 (`transport.advertise_address`)" in describe_wait(member)


async def test_replaying_old_configurations_is_not_a_removal(autojump_clock: Any) -> None:
    """A joiner appears only in the newest configuration entry of the log."""
    member: Any = Configured("a", "b")
    hub: Any = Dialled()
    with trio.move_on_after(30) as reading:
        await track_addresses(member, hub)
    assert reading.cancelled_caught
    assert "c is not one of the members (a, b)" in describe_wait(member)
    member.configuration = Configured("a", "b", "c").configuration
    with trio.move_on_after(30):
        await track_addresses(member, hub)
    removed_at: list[float] = []
    async with trio.open_nursery() as nursery:

        async def remove() -> None:
            await trio.sleep(2)
            member.configuration = Configured("a", "b").configuration
            removed_at.append(trio.current_time())

        nursery.start_soon(remove)
        with pytest.raises(UsageError, match="c was removed"):
            await track_addresses(member, hub)
    assert trio.current_time() - removed_at[0] >= REMOVAL_GRACE_SECONDS, (
        "whoever asked it to remove itself gets no answer"
    )


async def test_removed_member_is_no_longer_dialled(autojump_clock: Any) -> None:
    """Its record briefly outlives its configuration entry, which used to make peers dial it forever."""
    member: Any = Configured("a", "b", "c")
    records = {id: SimpleNamespace(id=id, address=f"{id}:1") for id in "abc"}
    member.host.engine.state.members = records
    hub: Any = Dialled()
    with trio.move_on_after(2):
        await track_addresses(member, hub)
    assert hub.at == {"a": "a:1", "b": "b:1", "c": "c:1"}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(track_addresses, member, hub)
        await trio.sleep(2)
        member.configuration = Configured("b", "c").configuration
        await trio.sleep(2)
        assert hub.at == {"b": "b:1", "c": "c:1"}
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("remaining", ["ab", "bc"], ids=["this member", "a peer"])
async def test_removal_that_is_rolled_back_has_no_effect(autojump_clock, remaining):
    member, hub = Configured(*"abc"), Dialled()
    hub.at["a"] = "a:1"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(track_addresses, member, hub)
        for ids, is_committed in [("abc", True), (remaining, False), ("abc", True)]:
            member.configuration, member.changes.is_committed = Configured(*ids).configuration, is_committed
            await trio.sleep(30)
            assert hub.at == {"a": "a:1"}
        nursery.cancel_scope.cancel()


async def test_leader_probes_discovered_addresses_of_a_disconnected_member(autojump_clock: Any) -> None:
    """If a member moves and dies before registering, and the others then move, only discovery can reconnect them."""
    member: Any = Configured("a", "b", "c")
    member.host.driver = SimpleNamespace(leader="b", leads=True)
    statuses = [SimpleNamespace(address="a:1", connected=False), SimpleNamespace(address="c:1", connected=True)]
    hub: Any = SimpleNamespace(statuses=lambda: statuses)
    probed = list[set[str]]()

    async def note(addresses: set[str]) -> None:
        probed.append(addresses)

    prober: Any = SimpleNamespace(announce=note)
    with trio.move_on_after(1):
        await announce(member, prober, hub, lambda: ["a:2", "c:1"], lambda: True)
    assert probed == [{"a:1", "a:2"}]


async def test_stale_addresses_in_the_log_do_not_replace_a_live_connection(autojump_clock: Any) -> None:
    """A member that is catching up replays old addresses. Dialling them would cut off its replication."""
    member: Any = Configured("a", "c")
    registered = member.host.engine.state.members = {"a": SimpleNamespace(id="a", address="a:1")}
    hub: Any = Dialled()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(track_addresses, member, hub)
        await trio.sleep(2)
        hub.at["a"] = "a:3"  # announced by the peer
        await trio.sleep(2)
        assert hub.at["a"] == "a:3"
        hub.connected = True
        registered["a"].address = "a:2"
        await trio.sleep(2)
        assert hub.at["a"] == "a:3"
        registered["a"].address = "a:4"
        hub.connected = False
        await trio.sleep(2)
        assert hub.at["a"] == "a:4"
        nursery.cancel_scope.cancel()


async def test_agreement_is_persisted_before_it_is_announced() -> None:
    """Otherwise a restarted member could found a second cluster while its peers start the first."""
    stored: list[DirectoryIdentity] = []
    prober = Prober(DirectoryIdentity("a", 1), profile("b", "a"), persist=stored.append)
    question = pb.ProbeRequest(cluster_name=NAME, member="c", incarnation=3, address="c:1")
    assert list((await prober.handle_probe(question, anonymous_caller("test"))).founders) == []
    assert stored == []
    question = pb.ProbeRequest(cluster_name=NAME, member="b", incarnation=2, address="b:1")
    for _ in range(2):
        assert list((await prober.handle_probe(question, anonymous_caller("test"))).founders) == ["a=1", "b=2"]
    assert stored == [DirectoryIdentity("a", 1, agreed=("a", "b"))]
    changed = Prober(stored[0], profile("a", "c"), persist=stored.append)
    question = pb.ProbeRequest(cluster_name=NAME, member="c", incarnation=3, address="c:1")
    assert list((await changed.handle_probe(question, anonymous_caller("test"))).founders) == []

    def fail(identity: DirectoryIdentity) -> None:
        raise StorageError("the disk is full")

    full = Prober(DirectoryIdentity("a", 1), profile("a"), persist=fail)
    with pytest.raises(StorageError):
        await full.handle_probe(question, anonymous_caller("test"))
    assert full.identity == DirectoryIdentity("a", 1)


async def test_empty_member_with_the_same_name_does_not_hide_a_running_cluster() -> None:
    """Regression test: copying the settings to other machines founded a second cluster."""
    prober = Prober(DirectoryIdentity("a", 1), profile("a", "b"), persist=lambda identity: None)
    running = pb.ProbeRequest(cluster_name=NAME, member="b", incarnation=2, address="b:1", cluster="n-1")
    empty = pb.ProbeRequest(cluster_name=NAME, member="b", incarnation=9, address="b:2")
    for question in (running, empty):
        answer = await prober.handle_probe(question, anonymous_caller("test"))
    assert list(answer.founders) == ["a=1", "b=2"]
    empty.address = running.address  # it was wiped
    assert list((await prober.handle_probe(empty, anonymous_caller("test"))).founders) == ["a=1", "b=9"]


@pytest.mark.parametrize(
    ("field_name", "value"),
    [
        ("member", "x" * 600),
        ("member", "a\n"),
        ("member", ""),
        ("incarnation", 0),
        ("incarnation", (1 << 64) - 1),
        ("address", "garbage"),
        ("address", "a" * 10_000 + ":1"),
        ("role", "king"),
    ],
)
async def test_invalid_join_request_is_rejected(field_name: str, value: Any) -> None:
    joined: list[Any] = []

    async def join(*arguments: Any) -> None:
        joined.append(arguments)

    state = SimpleNamespace(members={})
    member: Any = SimpleNamespace(
        id="a", changes=SimpleNamespace(join=join), host=SimpleNamespace(engine=SimpleNamespace(state=state))
    )
    handle = JoinHandler(Prober(DirectoryIdentity("a", 1, "c"), profile()), member)
    fields: Any = {"cluster_name": NAME, "member": "b", "incarnation": 7, "address": "[::1]:7400", "role": "voter"}
    await handle(pb.JoinRequest(**fields), anonymous_caller("test"))
    with pytest.raises(UsageError):
        await handle(pb.JoinRequest(**(fields | {field_name: value})), anonymous_caller("test"))
    assert joined == [("b", 7, "voter", "[::1]:7400")]


@pytest.mark.parametrize(
    "wrong",
    [
        {"address": "garbage"},
        {"address": ""},
        {"member": "x" * 600},
        {"incarnation": 0},
        {"founders": ["b=" + "9" * 5000]},
        {"founders": ["b"]},
    ],
)
async def test_invalid_probe_data_is_rejected(wrong: dict[str, Any]) -> None:
    """Otherwise a malformed request or response could crash the member."""
    fields: Any = {"member": "b", "incarnation": 7, "address": "b:1", "founders": []} | wrong
    prober = Prober(DirectoryIdentity("a", 1), profile())

    async def probe(_request: pb.ProbeRequest, _caller: Any) -> pb.ProbeReply:
        return pb.ProbeReply(**fields)

    with pytest.raises(UsageError):
        await prober.handle_probe(pb.ProbeRequest(cluster_name=NAME, **fields), anonymous_caller("test"))
    async with open_server({"Cluster": {"Probe": probe}}, listen=["127.0.0.1:0"]) as server:
        await prober.announce(server.addresses)
    assert not prober._seen


@pytest.mark.parametrize("grace", ["0s", "200ms", "1s", "1m"])
def test_expired_attempts_are_killed_before_they_are_rescheduled(grace: str, tmp_path: Path) -> None:
    settings = load(flags={"node_id": "a", "engine.grace": grace}).settings
    lease_grace = host_settings(settings, tmp_path).lease_grace_ms / 1000
    assert lease_grace * (1 + settings.engine.max_clock_drift) <= settings.engine.grace
    assert lease_grace <= 0.5


async def test_rejected_probes_back_off_until_a_new_peer_appears(
    autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    prober, probe_times = Prober(DirectoryIdentity("a", 1), profile("a", "b")), list[float]()

    async def refuse(addresses: list[str]) -> list[str]:
        await trio.lowlevel.checkpoint()
        probe_times.append(trio.current_time())
        return ["b:1: another authority signed its certificate"]

    monkeypatch.setattr(prober, "_probe_all", refuse)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(prober.found_or_join, lambda: ["b:1"], "voter", lambda reason: None)
        await trio.sleep(60)
        assert 10 < len(probe_times) < 30
        assert probe_times[-1] - probe_times[-2] == pytest.approx(5)
        await trio.sleep(probe_times[-1] + 5.5 - trio.current_time())  # during a backoff
        before = len(probe_times)
        await prober.handle_probe(
            pb.ProbeRequest(cluster_name=NAME, member="c", incarnation=2, address="c:1"), anonymous_caller("c")
        )
        await trio.sleep(0.5)
        assert len(probe_times) > before
        nursery.cancel_scope.cancel()


async def test_unknown_worker_user_fails_before_startup(tmp_path: Path) -> None:
    flags = {"resources.worker_user": "no-such-user", "storage.directory": str(tmp_path / "a")}
    with pytest.raises(UsageError, match="there is no user no-such-user"):
        async with open_member_process(load(flags=flags).settings, peers=tuple, log=print, audit=print):
            pass
    assert not (tmp_path / "a").exists()
