"""Multiprocess tests of `graft resources` and resource contention."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.commands import Graft
from tests.support.forking import start_forked
from tests.support.waiting import until_sync

GRAFT = str(Path(sys.executable).with_name("graft"))
FLOW = """
name = "deploy"

[resources]
hosts = { limit = 1, rate = "100/s" }

[concurrency]
limit = 1

[nodes.push]
run = 'echo "$ID" >> order; while [ ! -e go ]; do sleep 0.02; done'
env = { ID = "${ run.id }" }
uses = { hosts = 1 }
"""


@pytest.fixture(autouse=True)
def wide_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "200")


def test_concurrency_key_order_survives_crash(graft: Graft, tmp_path: Path) -> None:
    (tmp_path / "flow.toml").write_text(FLOW)
    order = tmp_path / "order"
    owner = start_forked([GRAFT, "run", "flow.toml", "--id", "one"], cwd=tmp_path, stderr=subprocess.DEVNULL)
    try:
        until_sync(lambda: order.exists() and order.read_text() == "one\n")
        second = start_forked([GRAFT, "run", "flow.toml", "--id", "two"], cwd=tmp_path, stderr=subprocess.DEVNULL)
        try:
            until_sync(lambda: '"status":"queued"' in graft("runs", "--json").out)
            shown = [json.loads(line) for line in graft("resources", "--json").out.splitlines()]
            assert [(record["name"], record["used"], record["waiting"]) for record in shown] == [
                ("deploy/hosts", 1, 0),
                ("deploy", 1, 1),
            ]
            assert shown[0]["holders"] == ["one/push"]
            assert "deploy/hosts  pool  1 of 1  100/s  0" in graft("resources").out
            assert "waiting: the concurrency key `deploy` is held by run one" in graft("runs").out
            assert "next in line" in graft("explain", "two").out
        finally:
            second.kill()
            second.wait()
    finally:
        os.kill(owner.pid, signal.SIGKILL)
        owner.wait()
    (tmp_path / "go").touch()
    assert graft("resume", "one").code == 0
    assert graft("resume", "two").code == 0
    assert order.read_text().split() == ["one", "one", "two"]
    assert '"used":0' in graft("resources", "--json").out


def test_no_resources_in_use(graft: Graft, tmp_path: Path) -> None:
    (tmp_path / "flow.toml").write_text('name = "a"\n[nodes.a]\nrun = "true"\n')
    assert graft("run", "flow.toml").code == 0
    assert graft("resources").err == "no pools or concurrency keys are in use\n"


LARGE = """
name = "train"
[nodes.small]
run = "while [ ! -e go ]; do sleep 0.02; done"
resources = { cpu = 0.5, memory = "1MiB" }
[nodes.large]
run = "true"
resources = { cpu = 5000 }
"""


def test_step_exceeding_machine_capacity_is_unplaceable(graft: Graft, tmp_path: Path) -> None:
    (tmp_path / "flow.toml").write_text(LARGE)
    run = start_forked([GRAFT, "run", "flow.toml", "--id", "t"], cwd=tmp_path, stderr=subprocess.PIPE, text=True)
    try:
        until_sync(lambda: "t/small" in graft("resources", "--json").out)
        cpu, memory = graft("resources").out.splitlines()[1:]
        assert cpu.startswith("local/cpu     machine  0.5 of ")
        assert memory.startswith("local/memory  machine  1MiB of ")
        assert cpu.endswith("t/small")
    finally:
        (tmp_path / "go").touch()
        _, stderr = run.communicate(timeout=60)
    assert run.returncode == 3
    assert "large will wait: no member has cpu=5000\n" in stderr
    assert "unplaceable: no live member has cpu=5000" in stderr
    assert "no live member has cpu=5000" in graft("explain", "t/large").out
