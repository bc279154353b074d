"""`graft member finalize-upgrade`: output and reporting of members that block the upgrade."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import attrs
import pytest

from graft.api.membership import ChangeResult, ClusterStatus, MemberView
from graft.engine.commands import CLUSTER_VERSION
from tests.cli.cluster.test_operator_commands import Cluster
from tests.support.background import background_server
from tests.support.commands import Graft


class Upgraded(Cluster):
    """A cluster whose members support `versions`. Members in `down` are not running."""

    def __init__(self, *versions: int, down: tuple[str, ...] = ()) -> None:
        super().__init__()
        self.versions, self.down, self.version, self.raised = versions, down, 1, list[int]()

    async def status(self) -> ClusterStatus:
        return attrs.evolve(await super().status(), cluster_version=self.version)

    async def members(self, *, stale: bool = False) -> tuple[MemberView, ...]:
        ids = [f"n{number}" for number in range(1, len(self.versions) + 1)]
        return tuple(
            MemberView(id, 1, "voter", "h:1", id not in self.down, version=version)
            for id, version in zip(ids, self.versions, strict=True)
        )

    async def raise_version(self, version: int) -> ChangeResult:
        self.raised.append(version)
        self.version = version
        return ChangeResult(5, f"the cluster's version is {version}")


INTENTION = (
    "raising the cluster version from 1 to 3, which all members support (n1, n2, n3)\n"
    "this cannot be undone: releases that support only version 1 can no longer join the cluster or read its data\n"
)


def test_upgrade_is_described_and_plan_does_not_apply_it(graft: Graft, tmp_path: Path) -> None:
    cluster = Upgraded(3, 3, 3)
    with background_server(tmp_path / "server", membership=cluster) as address:
        command = ("member", "finalize-upgrade", "--server", address)
        version = next(line for line in graft("status", "--server", address).out.splitlines() if "version" in line)
        assert version.endswith("; all members support 3: `graft member finalize-upgrade`")
        result = graft(*command, "--plan")
        assert (result.code, result.out, result.err) == (0, "", INTENTION)
        record = {"from": 1, "to": 3, "members": {"n1": 3, "n2": 3, "n3": 3}, "held_back": {}, "done": False}
        assert json.loads(graft(*command, "--plan", "--json").out) == record
        assert cluster.raised == []
        result = graft(*command)
        assert (result.code, result.out, result.err) == (0, "the cluster's version is 3\n", INTENTION)
        assert cluster.raised == [3]
        result = graft(*command)
        assert (result.code, result.out) == (0, "")
        assert result.err == ("the cluster version is 3, the newest that its members support: nothing to do\n")
        assert cluster.raised == [3]
        assert "finalize-upgrade" not in graft("status", "--server", address).out
        cluster.version = 1
        assert json.loads(graft(*command, "--json").out) == record | {"done": True}


@pytest.mark.parametrize(
    ("cluster", "names", "reason"),
    [
        (Upgraded(3, 1, 3), "n2", "n2 supports only version 1"),
        (Upgraded(3, 3, 3, down=("n3",)), "n3", "n3 is down and might restart with an older release"),
        (Upgraded(2, 3, 0), "n1, n3", "n1 supports only version 2; n3 has not reported its version yet"),
    ],
    ids=["an older one", "one that is down", "two"],
)
def test_blocking_members_are_reported(graft: Graft, tmp_path: Path, cluster: Any, names: str, reason: str) -> None:
    with background_server(tmp_path / "server", membership=cluster) as address:
        for more in ((), ("--plan",), ("--json",)):
            result = graft("member", "finalize-upgrade", *more, "--server", address)
            assert (result.code, result.out) == (2, "")
            assert result.err == (
                f"error: cannot raise the cluster version from 1 to 3: {reason}\n"
                f"  upgrade or start {names} first; remove a permanently lost member with `graft member rm NAME`\n"
            )
        record = json.loads(graft("member", "finalize-upgrade", "--plan", "--json", "--server", address).out)
        assert list(record["held_back"]) == names.split(", ")
        assert cluster.raised == []


def test_standalone_server_has_nothing_to_finalize(graft: Graft, tmp_path: Path) -> None:
    with background_server(tmp_path / "server") as address:
        result = graft("member", "finalize-upgrade", "--server", address)
        assert (result.code, result.err) == (
            0, f"the cluster version is {CLUSTER_VERSION}, the newest that its members support: nothing to do\n"
        )  # fmt: skip
