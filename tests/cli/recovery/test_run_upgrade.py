"""End-to-end tests of `graft upgrade`, which continues a run with a changed flow."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.background import background_server
from tests.support.commands import Graft
from tests.support.forking import start_forked
from tests.support.screens import without_digest
from tests.support.waiting import until_sync

Write = Callable[[str, str], Path]

FLOW = """
    name = "order"
    [params.who]
    type = "string"
    default = "ann"
    [nodes.fetch]
    run = "echo fetch >> told"
    [nodes.build]
    needs = ["fetch"]
    run = "echo build >> told; exit 3"
    [nodes.old]
    needs = ["fetch"]
    value = 1
    [nodes.report]
    needs = ["build", "old"]
    run = "echo report >> told"
"""
FIXED = """
    name = "order"
    [params.who]
    type = "string"
    default = "bob"
    [params.to]
    type = "string"
    default = "all"
    [nodes.notify]
    needs = ["report"]
    run = 'echo "notify $TO for $WHO" >> told'
    env = { TO = "${ params.to }", WHO = "${ params.who }" }
    [nodes.fetch]
    run = "echo fetch >> told"
    timeout = "5m"
    [nodes.build]
    needs = ["fetch"]
    run = "echo built >> told"
    [nodes.report]
    needs = ["build"]
    run = "echo report >> told"
"""


def recorded_lines() -> list[str]:
    return Path("told").read_text().splitlines()


def test_failed_run_continues_with_updated_flow(graft: Graft, write: Write) -> None:
    write("flow.toml", FLOW)
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("flow.toml", FIXED)
    planned = without_digest(graft("upgrade", "r", "--to", "flow.toml", "--plan").err).splitlines()
    assert planned[0].startswith("upgrade r (order) from plan ")
    assert planned[0].endswith(", generation 2")
    assert planned[1:] == [
        "  keeps: fetch",
        "  runs again: build (it has changed)",
        "  new: notify",
        "  removed: old",
        "  pending: report",
    ]
    assert recorded_lines() == ["fetch", "build"]
    result = graft("upgrade", "r", "--to", "flow.toml", "--reason", "the disk was full")
    assert result.code == 0, result.err
    assert result.err.splitlines()[: len(planned)] == planned
    assert recorded_lines() == ["fetch", "build", "built", "report", "notify all for ann"]
    shown = graft("show", "r").out
    assert f"plan {planned[0].split()[7].rstrip(',')}, generation 2, upgrades 1" in shown
    events = [json.loads(line) for line in graft("events", "r", "--json").out.splitlines()]
    (moved,) = [event["reason"] for event in events if event["reason"].startswith("upgraded")]
    assert moved.partition(": ")[2] == f"the disk was full, {planned[0].partition(') ')[2].partition(',')[0]}"
    assert {event["path"] for event in events} >= {"old", "notify"}  # events of removed nodes keep their paths
    again = graft("upgrade", "r", "--to", "flow.toml")
    assert (again.code, "run r already uses this plan" in again.err) == (2, True)


def test_moved_directory_requires_upgrade_instead_of_retry(graft: Graft, write: Write) -> None:
    done = "[nodes.a]\nrun = 'true'\nundo = { run = 'true' }\n"
    write("here/flow.toml", done + "[nodes.b]\nneeds = ['a']\nrun = 'test -e ready'\n[finally.f]\nrun = 'true'\n")
    assert graft("run", "here/flow.toml", "--id", "r").code == 1
    Path("here").rename("there")
    write("there/ready", "")
    refused = graft("retry", "r")
    assert refused.code == 2
    assert f"directory {Path.cwd()}/here no longer exists\n  if the flow was moved, run `graft upgrade r" in refused.err
    assert graft("upgrade", "r", "--to", "there/flow.toml").code == 0


def test_skipped_node_is_not_reported_as_failed(graft: Graft, write: Write) -> None:
    flow = "[nodes.alert]\nwhen = 'false'\nrun = 'true'\n[nodes.a]\nrun = '{}'\n"
    write("flow.toml", flow.format("exit 1"))
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("flow.toml", flow.format("true"))
    planned = without_digest(graft("upgrade", "r", "--to", "flow.toml", "--plan").err).splitlines()
    assert planned[1:] == ["  runs again: alert (it was skipped), a (it has changed)"]


def test_upgrade_survives_crash(graft: Graft, write: Write) -> None:
    write("flow.toml", FLOW)
    graft("run", "flow.toml", "--id", "r")
    write("flow.toml", FIXED.replace("echo built >> told", "echo built >> told; test -e go || exec sleep 60"))
    command = [sys.executable, "-m", "graft", "upgrade", "r", "--to", "flow.toml"]
    process = start_forked(command, stderr=subprocess.DEVNULL, start_new_session=True)
    until_sync(lambda: "built" in recorded_lines())
    os.kill(process.pid, signal.SIGKILL)
    process.wait()
    Path("go").touch()
    assert graft("resume", "r").code == 0
    assert recorded_lines() == ["fetch", "build", "built", "built", "report", "notify all for ann"]


@pytest.mark.parametrize(
    ("flow", "more", "message"),
    [
        (FIXED.replace('"order"', '"other"'), (), "run r belongs to the flow order, not other"),
        (FIXED, ("--keep", "nowhere"), "the new flow has no node nowhere"),
        (FIXED.replace('default = "all"', ""), (), "`to` is missing"),
        (FIXED.replace('type = "string"\n    default = "bob"', 'type = "int"\n    default = 1'), (), "`who`: "),
    ],
)
def test_incompatible_upgrade_is_rejected_with_reason(
    graft: Graft, write: Write, flow: str, more: tuple[str, ...], message: str
) -> None:
    write("flow.toml", FLOW)
    graft("run", "flow.toml", "--id", "r")
    write("new.toml", flow)
    upgrade = ("upgrade", "r", "--to", "new.toml", *more)
    assert message in graft(*upgrade, "--plan").err
    result = graft(*upgrade)
    assert (result.code, message in result.err) == (2, True), result.err
    assert recorded_lines() == ["fetch", "build"]


GROUP = """
    name = "groups"
    [nodes.ship]
    [nodes.ship.nodes.label]
    run = "echo label >> told"
    [nodes.ship.nodes.pack]
    run = "echo pack >> told"
    [nodes.last]
    needs = ["ship"]
    run = "echo last >> told"
"""


def test_preview_reports_what_a_new_step_in_a_limited_map_reruns(graft: Graft, write: Write) -> None:
    mapped = GROUP.replace("[nodes.ship]", "[nodes.ship]\n    for_each = [1, 2]\n    max_parallel = 1")
    write("flow.toml", mapped)
    assert graft("run", "flow.toml", "--id", "r").code == 0
    write("flow.toml", mapped.replace("nodes.pack", "nodes.wrap"))
    assert graft("upgrade", "r", "--to", "flow.toml").err.splitlines()[1] == (
        "  runs again: ship/label (in some items or iterations), last (after ship)"
    )
    assert recorded_lines().count("label") == 3
    assert recorded_lines().count("last") == 2


def test_retained_steps_in_group_are_reported(graft: Graft, write: Write) -> None:
    write("flow.toml", GROUP)
    assert graft("run", "flow.toml", "--id", "r").code == 0
    write("flow.toml", GROUP.replace("echo pack", "echo packed"))
    planned = without_digest(graft("upgrade", "r", "--to", "flow.toml", "--plan").err).splitlines()[1:]
    assert planned == ["  keeps: ship/label", "  runs again: ship/pack (it has changed), last (after ship)"]
    Path("told").unlink()
    assert graft("upgrade", "r", "--to", "flow.toml").code == 0
    assert recorded_lines() == ["packed", "last"]
    write("flow.toml", GROUP)
    result = graft("upgrade", "r", "--to", "flow.toml", "--keep", "ship/pack")
    assert "nothing has changed that would run again" in result.err


def test_upgrade_uploads_current_files(graft: Graft, write: Write, tmp_path: Path) -> None:
    """Only a script changes. The plan stays the same."""
    write("flow.toml", "name = 'script'\n[nodes.a]\nrun = 'sh step.sh'\n[nodes.b]\nneeds = ['a']\nrun = 'cat step.sh'")
    write("step.sh", "exit 3")
    with background_server(tmp_path / "server") as address:
        assert graft("run", "flow.toml", "--id", "r", "--server", address).code == 1
        write("step.sh", "echo fixed")
        assert graft("retry", "r", "--server", address).code == 1  # uses the original bundle
        result = graft("upgrade", "r", "--to", "flow.toml", "--server", address)
        assert result.code == 0, result.err
        assert "echo fixed" in graft("logs", "r", "b", "--server", address).out


ALBUM = """
name = "album"
[nodes.images]
for_each = ["a", "b"]
max_parallel = 1
nodes.resize = { run = "echo small" }
nodes.go = { wait = "signal", needs = ["resize"] }
"""


@pytest.mark.parametrize(
    ("flow", "keep", "advice"),
    [
        (ALBUM.replace("small", "large") + "[nodes.more]\nvalue = 1\n", (), "images/resize"),
        (ALBUM + 'nodes.thumb = { run = "true" }', ("--keep", "images/thumb"), None),
        (ALBUM.replace("small", "large") + 'nodes.thumb = { run = "true" }', (), None),
    ],
)
def test_preview_refuses_a_partial_map_with_advice_that_works(graft, write, flow, keep, advice):
    write("flow.toml", ALBUM)
    graft("run", "flow.toml", "--id", "r")
    assert graft("signal", "r", "go").code == 3
    write("new.toml", flow)
    upgrade = ("upgrade", "r", "--to", "new.toml")
    preview = graft(*upgrade, *keep, "--plan")
    refused = graft(*upgrade, *keep)
    assert (preview.code, refused.code) == (2, 2)
    assert preview.err.partition("error:")[2].split() == refused.err.partition("error:")[2].split()
    assert "images is in the middle of its items" in refused.err
    if advice is None:
        assert "keep" not in refused.err.partition("error")[2]
        return
    assert f"`--keep {advice}`" in refused.err
    assert graft(*upgrade, "--keep", advice, "--plan").code == 0
    assert graft(*upgrade, "--keep", advice).code == 3
