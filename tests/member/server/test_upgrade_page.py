"""The rolling upgrade in `docs/operate/maintain.md`, executed on three local members.

`git pull` and `pip install` are simulated by making the member's next process support the next cluster version.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest
import trio

from graft.engine.commands import CLUSTER_VERSION
from tests.chaos.fleet import Fleet, open_fleet
from tests.support.forking import graft_command

PAGE = Path(__file__).resolve().parents[3] / "docs" / "operate" / "maintain.md"
MEMBERS = ("graft-0", "graft-1", "graft-2")

NEW_PROGRAM = """
from graft.engine import commands
commands.CLUSTER_VERSION += 1
"""
FINALIZED = """\
raising the cluster version from {old} to {new}, which all members support (graft-0, graft-1, graft-2)
this cannot be undone: releases that support only version {old} can no longer join the cluster or read its data
the cluster's version is {new}
"""


def blocks() -> list[str]:
    """Return the per-machine commands and the cluster-wide commands."""
    _, _, rest = PAGE.read_text().partition("\n## Upgrade Graft\n")
    section, _, _ = rest.partition("\n## ")
    code_blocks = re.findall(r"^ *```\w+[^\n]*\n(.*?)^ *```$", section, re.MULTILINE | re.DOTALL)
    assert len(code_blocks) == 2
    return [dedent(block) for block in code_blocks]


class Machine:
    """An interpreter for the page's commands on one member's machine."""

    def __init__(self, fleet: Fleet, member: str, monkeypatch: pytest.MonkeyPatch) -> None:
        self.fleet, self.member, self.monkeypatch = fleet, member, monkeypatch

    async def run(self, line: str) -> str:
        match line.split():
            case ["set", "-e"]:
                return ""
            case ["graft", *words]:
                return await self.graft(*(self.member if word == "graft-2" else word for word in words))
            case ["git", "-C", "/opt/graft", "pull", "--ff-only"]:
                return ""
            case ["/opt/graft/.venv/bin/pip", "install", "--upgrade", "-c", "/opt/graft/constraints.txt", "/opt/graft"]:
                program = self.fleet.base / "program"
                program.mkdir(exist_ok=True)
                (program / "sitecustomize.py").write_text(NEW_PROGRAM)
                self.monkeypatch.setattr(sys, "path", [str(program), *sys.path])  # inherited by the fleet's members
                return ""
            case ["systemctl", "stop", "graft"]:
                assert await self.fleet.shut_down(self.member) == 0
                return ""
            case ["systemctl", "start", "graft"]:
                self.fleet.start(self.member)
                return ""
        raise AssertionError(f"the page has a command that this test does not know: {line}")

    async def graft(self, *words: str) -> str:
        """Run `graft` and return its combined stdout and stderr."""
        addresses = ",".join(f"127.0.0.1:{process.port}" for process in self.fleet.processes.values())
        command = [*graft_command(), *words]
        environment = os.environ | {"GRAFT_SERVER": addresses}
        done = await trio.run_process(
            command, env=environment, capture_stdout=True, stderr=subprocess.STDOUT, check=False
        )
        assert done.returncode == 0, f"{words}: {done.stdout.decode()}"
        return done.stdout.decode()


@pytest.mark.release
async def test_documented_procedure_upgrades_a_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    per_machine, for_the_cluster = blocks()
    async with open_fleet(tmp_path, MEMBERS, plaintext=True) as fleet:
        leader = await fleet.leader()
        for member in (*(name for name in MEMBERS if name != leader), leader):
            machine = Machine(fleet, member, monkeypatch)
            for line in per_machine.splitlines():
                await machine.run(line)
        plan, done = [await machine.run(line) for line in for_the_cluster.splitlines()]
        expected = FINALIZED.format(old=CLUSTER_VERSION, new=CLUSTER_VERSION + 1)
        assert done == expected
        assert plan == "".join(expected.splitlines(keepends=True)[:2])
        assert {status.cluster_version for status in (await fleet.settled()).values()} == {CLUSTER_VERSION + 1}
