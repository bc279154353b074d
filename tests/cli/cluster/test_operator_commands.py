"""Operator commands: membership, backups, recovery, `doctor` and certificates."""

from __future__ import annotations

import fcntl
import json
from collections.abc import AsyncGenerator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio.testing
from attrs import evolve

from graft.api.membership import ChangeResult, ClusterStatus, MemberView
from graft.cli.render.activity import format_free_resources
from graft.client import Client
from graft.engine.commands import CLUSTER_VERSION
from graft.errors import GraftError, NotReady, RunConflict
from graft.member.server.identity import DirectoryIdentity, save_identity
from graft.member.server.recovery import RecoveryPreview
from graft.use_cases.cluster.members import unready_reason, wait_until_ready
from tests.cli.cluster.test_remote_commands import flows  # noqa: F401
from tests.support.background import background_server
from tests.support.commands import Graft
from tests.support.screens import golden


class Cluster:
    """A fake membership service that records requests."""

    def __init__(self) -> None:
        self.calls: list[tuple[Any, ...]] = []
        self.has_quorum = True

    async def status(self) -> ClusterStatus:
        return ClusterStatus(
            "dev-1",
            "n1",
            "leader",
            "n1",
            3,
            10,
            20,
            19,
            18,
            255,
            CLUSTER_VERSION,
            2048,
            1 << 34,
            self.has_quorum,
            "0.1",
            4,
        )

    async def members(self, *, stale: bool = False) -> tuple[MemberView, ...]:
        self.calls.append(("members", stale))
        return (
            MemberView("n1", 1, "voter", "h:1", True, slots={"*": 8}, used={"*": 2}, match=20),
            MemberView("n2", 2, "voter", "h:2", False),
            MemberView("n3", 3, "learner", "h:3", True, True),
        )

    def __getattr__(self, name: str) -> Any:
        async def change(*arguments: Any, **more: Any) -> ChangeResult:
            if "missing" in arguments:
                raise RunConflict("there is no member missing", hint="see `graft member ls`")
            self.calls.append((name, *arguments, *more.items()))
            return ChangeResult(21, "" if name == "drain" else f"{name} is done")

        return change

    async def backup(self, *, with_files: bool = True) -> AsyncGenerator[bytes]:
        yield b"all state"


def test_status_of_a_local_directory_with_an_empty_log(graft: Graft, tmp_path: Path) -> None:
    class Local(Cluster):
        async def status(self) -> ClusterStatus:
            return evolve(await super().status(), cluster="", first_index=13, last_index=12, commit=12, applied=12)

    with background_server(tmp_path / "server", membership=Local()) as address:
        result = graft("status", "--server", address)
    assert "cluster      none (a local data directory)\n" in result.out
    assert "log          empty, commit 12, applied 12\n" in result.out


def test_status_membership_and_backup_commands(graft: Graft, tmp_path: Path) -> None:
    cluster = Cluster()
    with background_server(tmp_path / "server", membership=cluster) as address:
        at = ("--server", address)
        result = graft("status", *at)
        assert result.code == 0
        assert "leader       n1\n" in result.out
        assert "10 to 20, commit 19, applied 18" in result.out
        assert "2.0 KiB of 16 GiB" in result.out
        assert [line.split()[:4] for line in result.out.splitlines()[-3:]] == [
            ["n1", "voter,", "leader", "live"],
            ["n2", "voter", "down", "h:2"],
            ["n3", "learner", "draining", "h:3"],
        ]
        record = json.loads(graft("status", "--json", *at).out)
        assert (record["leader"], record["state_hash"], len(record["members"])) == ("n1", "00000000000000ff", 3)
        listed = [json.loads(line) for line in graft("member", "ls", "--json", *at).out.splitlines()]
        assert [row["member"] for row in listed] == ["n1", "n2", "n3"]
        cluster.calls.clear()
        assert graft("member", "ls", "--stale", *at).out.splitlines()[0].split() == [
            "MEMBER", "ROLE", "STATE", "ADDRESS", "RUNNING", "FREE", "LOG",
        ]  # fmt: skip
        assert graft("member", "add", "n4", "h:4", "--role", "executor", *at).out == "add_member is done\n"
        assert graft("member", "rm", "n4", *at).out == "remove_member is done\n"
        assert graft("member", "promote", "n3", *at).code == 0
        assert graft("member", "demote", "n2", *at).code == 0
        assert graft("member", "transfer", *at).code == 0
        assert graft("member", "transfer", "n2", *at).code == 0
        assert graft("member", "drain", "n2", *at).out == "n2 is draining\n"
        assert json.loads(graft("member", "drain", "n2", "--undo", "--json", *at).out) == {
            "index": 21,
            "text": "n2 is accepting work again",
        }
        assert graft("snapshot", *at).out == "take_snapshot is done\n"
        assert cluster.calls == [
            ("members", True),
            ("add_member", "n4", "h:4", "executor"),
            ("remove_member", "n4"),
            ("set_role", "n3", "voter"),
            ("set_role", "n2", "executor"),
            ("transfer", ""),
            ("transfer", "n2"),
            ("drain", "n2", ("undo", False)),
            ("drain", "n2", ("undo", True)),
            ("take_snapshot",),
        ]
        result = graft("member", "rm", "missing", *at)
        assert (result.code, result.err) == (2, "error: there is no member missing\n  see `graft member ls`\n")
        assert graft("backup", "b", *at).err == "wrote b: 9 B\n"
        assert (tmp_path / "b").read_bytes() == b"all state"
        assert (tmp_path / "b").stat().st_mode & 0o777 == 0o600
        assert graft("backup", "no/where", *at).err.startswith("error: no/where.new cannot be written")
        cluster.has_quorum = False
        result = graft("status", *at)
        assert result.code == 6
        assert "no quorum" in result.out


def test_two_backups_never_write_one_file(graft: Graft, tmp_path: Path) -> None:
    """A file that another process is writing is left alone; one that a killed process left is replaced."""
    unfinished = tmp_path / "b.new"
    with background_server(tmp_path / "server") as address:
        with open(unfinished, "wb") as other:
            other.write(b"half of it")
            other.flush()
            fcntl.flock(other, fcntl.LOCK_EX)
            result = graft("backup", str(tmp_path / "b"), "--server", address)
            assert result.code == 2
            assert f"another backup is writing {unfinished}" in result.err
            assert unfinished.read_bytes() == b"half of it"
        assert graft("backup", str(tmp_path / "b"), "--server", address).code == 0
    assert not unfinished.exists()
    assert (tmp_path / "b").read_bytes().startswith(b"GRAFT-BACKUP 1 ")


def test_recover_previews_retained_state(graft: Graft, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    result = graft("recover", "nosuch", "--yes")
    assert (result.code, result.err.splitlines()[0]) == (2, "error: there is no directory nosuch")
    outlook = RecoveryPreview("orders-1", "n1", ("n2", "n3"), 7, 812, 12, 3)
    monkeypatch.setattr("graft.member.server.recovery.preview_recovery", lambda directory, stopped_at: outlook)
    result = graft("recover", str(tmp_path))
    assert result.code == 0
    for text in (
        "n1 of orders-1 would be",
        "to 812, the last entry of term 7",
        "12, of which 3 are unfinished",
        "n2, n3",
    ):
        assert text in result.out
    assert "pass --yes" in result.err
    assert json.loads(graft("recover", str(tmp_path), "--json").out)["log_index"] == 812


MEMBER = MemberView("n1", 1, "voter", "h:1", live=True, match=20, heard_seconds=0.1)
MEMBERS_AWAY = (
    (MEMBER, ""),
    (evolve(MEMBER, live=False), "it is down"),
    (evolve(MEMBER, draining=True), "it is draining"),
    (evolve(MEMBER, host_failure="no Python"), "it is unusable"),
    (evolve(MEMBER, heard_seconds=3.0), "it is silent"),
    (evolve(MEMBER, unknown=True), "it is unknown"),
    (evolve(MEMBER, role="learner"), "it is a learner, and becomes a voter once it has caught up"),
    (evolve(MEMBER, heard_seconds=None), "no leader reports its progress"),
    (evolve(MEMBER, match=19), "it has the log up to 19, not 20"),
    (evolve(MEMBER, heard_seconds=0.3), "it has not responded to the leader since the wait started"),
)


def test_wait_for_a_member(graft: Graft, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Waiting returns at once for a single-member cluster, and times out with a reason for an absent member."""
    clock, members = trio.testing.MockClock(rate=1), Client.members

    async def members_after_ten_minutes(client: Client) -> Any:
        response = await members(client)
        clock.jump(600)
        return response

    with background_server(tmp_path / "server") as address:
        assert graft("member", "wait", "local", "--server", address).out.startswith(
            "local has joined and has the log up to "
        )
        assert json.loads(graft("member", "wait", "local", "--json", "--server", address).out)["live"] is True
        monkeypatch.setattr(trio, "run", partial(trio.run, clock=clock))
        monkeypatch.setattr(Client, "members", members_after_ten_minutes)
        nobody = graft("member", "wait", "nobody", "--timeout", "600", "--server", address)
        assert (nobody.code, nobody.out) == (1, "")
        assert nobody.err == golden("""
            there is no member nobody yet: waiting for it to join
            error: nobody has not joined after 600 s: there is no such member
              see `graft member ls`
        """)


class Joining:
    """A fake client whose cluster gains a member during the wait."""

    def __init__(self) -> None:
        self.calls = 0

    async def members(self) -> list[MemberView]:
        self.calls += 1
        if self.calls == 2:
            raise NotReady("n1 has not joined a cluster yet")
        late = evolve(MEMBER, id="n2", match=20 if self.calls > 3 else 1)
        return [MEMBER, late] if self.calls > 1 else [MEMBER]


async def test_wait_for_a_member_that_is_yet_to_join(autojump_clock: trio.testing.MockClock) -> None:
    client: Any = Joining()
    assert (await wait_until_ready(client, "n2", 60)).id == "n2"
    assert client.calls == 4


class Dead:
    """A fake client whose member was killed 0.5 s ago but is still live according to the log."""

    def __init__(self) -> None:
        self.started_at = trio.current_time()

    async def members(self) -> list[MemberView]:
        return [evolve(MEMBER, heard_seconds=0.5 + trio.current_time() - self.started_at)]


async def test_wait_times_out_for_dead_member(autojump_clock: trio.testing.MockClock) -> None:
    client: Any = Dead()
    with pytest.raises(GraftError, match="n1 has not joined after 1 s: it has not responded to the leader since"):
        await wait_until_ready(client, "n1", 1)
    with pytest.raises(GraftError, match="n1 has not joined after 5 s: it is silent"):
        await wait_until_ready(client, "n1", 5)


class Drained:
    """A fake client whose member was left draining after an upgrade."""

    async def members(self) -> list[MemberView]:
        return [evolve(MEMBER, draining=True)]


async def test_wait_for_drained_member_suggests_undo(autojump_clock: trio.testing.MockClock) -> None:
    client: Any = Drained()
    with pytest.raises(GraftError, match="n1 has not joined after 1 s: it is draining") as caught:
        await wait_until_ready(client, "n1", 1)
    assert "--undo" in str(caught.value.hint)


@pytest.mark.parametrize(("member", "reason"), MEMBERS_AWAY)
def test_unready_reason(member: MemberView, reason: str) -> None:
    assert unready_reason(member, 20, waited=0.2) == reason


def test_free_resources_have_stable_order() -> None:
    """Protobuf map order varies between responses."""
    amounts = {"memory": 4 << 30, "cpu": 2000}
    member = MemberView("n1", 1, "voter", "h:1", True, resources=amounts)
    assert (
        format_free_resources(member)
        == format_free_resources(evolve(member, resources=dict(reversed(amounts.items()))))
        == "cpu=2 memory=4GiB"
    )


def test_a_restore_does_not_replace_the_current_directory(
    graft: Graft, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")
    for path in (".", "../here", str(tmp_path / "here")):
        result = graft("restore", "../b", path)
        assert result.code == 2
        assert "is the current directory, which cannot be replaced" in result.err


def test_restored_backup_contains_runs(graft: Graft, tmp_path: Path) -> None:
    with background_server(tmp_path / "server") as address:
        graft("run", "shop.toml", "--order", "4", "--id", "kept", "--server", address)
        assert graft("backup", "b", "--server", address).code == 0
    result = graft("restore", "b", "new")
    assert result.code == 0
    assert result.err.startswith("restored new: 1 run,")
    assert json.loads(graft("show", "kept", "--json", "--data", "new").out.splitlines()[0])["outputs"] == {"price": 8}
    result = graft("run", "shop.toml", "--order", "4", "--from", "price", "--data", "new")
    assert (result.code, json.loads(result.out)) == (0, {"price": 8})
    history = [json.loads(line)["seq"] for line in graft("events", "--json", "--data", "new").out.splitlines()]
    assert history == sorted(history)
    assert graft("restore", "b", "new").err == "error: new already exists\n  specify a new or empty directory\n"
    data = bytearray((tmp_path / "b").read_bytes())
    for damaged in (data[:600], data[:90] + b"x" + data[91:], data[:20]):
        (tmp_path / "damaged").write_bytes(damaged)
        result = graft("restore", "damaged", "other")
        assert result.code == 1
        assert result.err.startswith("error: damaged: ")
        assert not (tmp_path / "other").exists()
    assert graft("restore", "shop.toml", "other").err.startswith("error: shop.toml is not a Graft backup")
    assert graft("restore", "gone", "other").err.startswith("error: gone cannot be read: No such file")


def test_doctor_reports_recorded_data_loss(graft: Graft, tmp_path: Path) -> None:
    graft("run", "shop.toml", "--order", "4")
    save_identity(tmp_path / ".graft", DirectoryIdentity("a", 1, "c-1"))
    assert graft("doctor").code == 0
    save_identity(tmp_path / ".graft", DirectoryIdentity("a", 1, "c-1", forgot="a acknowledged up to 9 and has 4"))
    result = graft("doctor")
    assert result.code == 1
    assert "member.json: a acknowledged up to 9 and has 4" in result.out
    assert "restart this cluster member with an empty directory" in result.err
    (tmp_path / ".graft" / "member.json").write_text("{")
    assert "member.json" in graft("doctor").out


def test_doctor(graft: Graft, tmp_path: Path) -> None:
    graft("run", "shop.toml", "--order", "4")
    result = graft("doctor")
    assert result.code == 0
    assert result.err.startswith(".graft: no problems found (")
    assert "accepted: the next start will skip the check" in graft("doctor", ".graft", "--accept").err
    data = tmp_path / ".graft" / "store" / "data.mdb"
    whole = data.read_bytes()
    data.write_bytes(whole.replace(b"shop-", b"shop_"))
    result = graft("doctor", "--json", "--accept")
    assert result.code == 1
    record = json.loads(result.out)
    assert record["damages"]
    assert record["accepted"] is False
    assert "restore a backup" in graft("doctor").err
    data.write_bytes(b"\0" * len(whole))
    assert json.loads(graft("doctor", "--json").out)["damages"]
    assert graft("doctor", "nowhere").code == 2


def test_dev_certificates(graft: Graft, tmp_path: Path) -> None:
    result = graft("certs", "dev", "c", "--member", "a", "--member", "b")
    assert result.code == 0
    assert "members a, b, clients operator, author, viewer" in result.err
    assert {path.name for path in (tmp_path / "c").iterdir()} >= {"ca.crt", "ca.key", "a.crt", "b.key", "author.crt"}
    record = json.loads(graft("certs", "dev", "c", "--member", "a", "--json").out)
    assert record["certificates"]["a"] == {"certificate": "c/a.crt", "key": "c/a.key"}
    assert graft("certs", "dev", "c", "--days", "4000000").code == 2, "no calendar goes so far"
    assert graft("certs", "dev", "c", "--member", "operator").err.startswith(
        "error: a member cannot be called operator"
    )
