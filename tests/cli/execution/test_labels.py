"""Unsatisfiable `runs_on` labels are reported, with advice, before the first step starts."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from graft.api.membership import MemberView
from tests.cli.cluster.test_operator_commands import Cluster
from tests.support.background import background_server
from tests.support.commands import Graft

FLOW = """
    graft = 1
    name = "train"
    [nodes.here]
    run = "true"
    [nodes.there]
    needs = ["here"]
    run = "true"
    runs_on = { gpu = "a100", zone = "*" }
"""
WARNING = "there will wait: no member has gpu=a100 and zone\n"
ADVICE = "  the step starts once a suitable member joins (see `[resources]` in the member settings)\n"


@pytest.fixture(autouse=True)
def flow(write: Any) -> None:
    write("train.toml", FLOW)


def test_local_run_reports_missing_labels_immediately(graft: Graft) -> None:
    result = graft("run", "train.toml", "--id", "t")
    assert (result.code, result.out) == (3, "")
    assert result.err.startswith(WARNING + ADVICE)
    assert "a local `graft run` has only this machine and no labels; use `--server` to run on a cluster\n" in result.err
    assert "there  unplaceable: no live member has the label gpu=a100 and the label zone\n" + ADVICE in result.err
    # Neither retrying nor resuming would help, so they are not suggested.
    assert "graft cancel t  if no suitable member will join" in result.err
    assert "graft retry" not in result.err
    assert "graft resume" not in result.err
    result = graft("retry", "t", "--plan")
    assert (result.code, result.err.splitlines()[0]) == (2, "error: run t has not finished")


def test_missing_labels_are_reported_in_json_mode(graft: Graft) -> None:
    result = graft("run", "train.toml", "--json", "--ephemeral")
    assert WARNING in result.err
    assert json.loads(result.out.splitlines()[-1])["exit_code"] == 3


class Labelled(Cluster):
    """A cluster in which only n2, which may be down, has the required labels."""

    up = True

    async def members(self, *, stale: bool = False) -> tuple[MemberView, ...]:
        labels = {"gpu": "a100", "zone": "eu"}
        return (
            MemberView("n1", 1, "voter", "h:1", True, labels={"gpu": "h100", "zone": "eu"}),
            MemberView("n2", 2, "voter", "h:2", self.up, labels=labels),
        )


def test_labels_are_checked_against_live_members(graft: Graft, tmp_path: Path) -> None:
    cluster = Labelled()
    with background_server(tmp_path / "server", membership=cluster) as address:
        at = ("--detach", "--server", address)
        assert "will wait" not in graft("run", "train.toml", *at).err
        cluster.up = False
        assert WARNING + ADVICE in graft("run", "train.toml", *at).err
