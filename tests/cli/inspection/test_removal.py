"""`graft rm` and `graft prune`, on a directory and on a server."""

from __future__ import annotations

import json
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
import trio

from graft.api.runs import RunSummary
from graft.member.embedded.engine import open_embedded
from graft.use_cases.operations.runs import runs_to_prune
from tests.support.background import background_server
from tests.support.commands import Graft
from tests.support.waiting import until

FLOW = "graft = 1\nname = 'hello'\n[nodes.a]\nrun = 'echo hello'\n"
WAITS = """graft = 1
name = "waits"
nodes.a = { run = "exit 1", retry = { attempts = 2, initial = "1ms", then = "pause" } }
"""


@pytest.fixture(autouse=True)
def flows(write: Any) -> None:
    write("flow.toml", FLOW)
    write("waits.toml", WAITS)


def ids(graft: Graft, *location: str) -> list[str]:
    return [json.loads(line)["run"] for line in graft("runs", "--json", *location).out.splitlines()]


def test_rm(graft: Graft, tmp_path: Path) -> None:
    for run_id in ("one", "two", "three"):
        assert graft("run", "flow.toml", "--id", run_id).code == 0
    assert (tmp_path / ".graft" / "logs" / "one").is_dir()
    result = graft("rm", "one", "last", "one")
    assert (result.code, result.out, result.err) == (0, "", "removed 2 runs\n")
    assert ids(graft) == ["two"]
    assert [path.name for path in (tmp_path / ".graft" / "logs").iterdir() if path.name[0] != "."] == ["two"]
    result = graft("show", "one")
    assert (result.code, result.err.splitlines()[0]) == (2, "error: there is no run one")
    # Reusing the id starts a new run.
    assert "succeeded" in graft("run", "flow.toml", "--id", "one").err
    result = graft("rm", "two", "--json")
    assert json.loads(result.out) == {"removed": ["two"], "dry_run": False}


def test_rm_removes_nothing_if_any_run_is_active(graft: Graft) -> None:
    graft("run", "flow.toml", "--id", "done")
    assert graft("run", "waits.toml", "--id", "waits").code == 3
    result = graft("rm", "done", "waits")
    assert (result.code, result.err) == (
        2,
        "error: run waits is still active: waiting\n  stop it with `graft cancel waits`\n",
    )
    result = graft("rm", "done", "nobody")
    assert (result.code, result.err.splitlines()[0]) == (2, "error: there is no run nobody")
    assert ids(graft) == ["waits", "done"]
    assert graft("cancel", "waits").code == 0
    assert graft("rm", "done", "waits").err == "removed 2 runs\n"
    assert ids(graft) == []


def test_prune(graft: Graft) -> None:
    for run_id in ("one", "two", "three"):
        graft("run", "flow.toml", "--id", run_id)
    graft("run", "waits.toml", "--id", "waits")
    assert graft("prune", "--older-than", "1h").err == "removed 0 runs\n"
    result = graft("prune", "--keep", "1", "--dry-run")
    assert (result.code, result.out) == (0, "one  hello  succeeded\ntwo  hello  succeeded\n")
    assert result.err == "would remove 2 runs\n"
    assert graft("prune", "--keep", "0", "--flow", "other").err == "removed 0 runs\n"
    result = graft("prune", "--keep", "2", "--older-than", "0s", "--json")
    assert json.loads(result.out) == {"removed": ["one"], "dry_run": False}
    assert ids(graft) == ["waits", "three", "two"]
    assert graft("prune", "--keep", "0", "--flow", "hello").err == "removed 2 runs\n"
    assert ids(graft) == ["waits"]  # still active


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((), "error: no runs selected\n  pass --older-than 30d, --keep 100, or both\n"),
        (("--older-than", "30 days"), "error: --older-than: 30 days is not a duration"),
        (
            ("--older-than", "30"),
            "error: --older-than: 30 is not a duration: expected a number and a unit",
        ),  # must not be interpreted as seconds
        (("--keep", "-1"), "error: Invalid value for '--keep'"),
    ],
)
def test_prune_usage_errors(graft: Graft, arguments: tuple[str, ...], message: str) -> None:
    graft("run", "flow.toml")
    result = graft("prune", *arguments)
    assert result.code == 2
    assert result.err.startswith(message)


@pytest.mark.parametrize("command", [("rm", "x"), ("prune", "--keep", "1")])
def test_missing_data_directory_is_not_created(graft: Graft, tmp_path: Path, command: tuple[str, ...]) -> None:
    assert graft(*command).code != 0
    assert not (tmp_path / ".graft").exists()


def test_rm_and_prune_on_server(graft: Graft, tmp_path: Path) -> None:
    with background_server(tmp_path / "server") as address:
        at = ("--server", address)
        for run_id in ("one", "two", "three"):
            graft("run", "flow.toml", "--id", run_id, *at)
        assert graft("rm", "two", *at).err == "removed 1 run\n"
        assert graft("prune", "--keep", "1", *at).err == "removed 1 run\n"
        assert ids(graft, *at) == ["three"]
        graft("run", "waits.toml", "--id", "waits", *at)
        result = graft("rm", "waits", *at)
        assert (result.code, "is still active" in result.err) == (2, True)


@pytest.mark.parametrize("is_served", [False, True])
def test_flow_retention_policy_is_applied(graft: Graft, write: Any, tmp_path: Path, is_served: bool) -> None:
    write("flow.toml", FLOW.replace("[nodes", "retention = { keep = 1 }\n[nodes", 1))
    data = tmp_path / "server" / "data" if is_served else tmp_path / ".graft"
    with background_server(tmp_path / "server") if is_served else nullcontext() as address:
        for run_id in ("one", "two", "three"):
            assert graft("run", "flow.toml", "--id", run_id, *(("--server", address) if address else ())).code == 0

    async def left() -> None:
        async with open_embedded(data) as engine:
            await until(lambda: engine.run_ids() == ["three"])

    trio.run(left)


def summary(run_id: str, finished_at: int | None, *, name: str = "f") -> RunSummary:
    status = "running" if finished_at is None else "failed"
    return RunSummary(run_id, name, status, 1, 0, finished_at, "", "")


def test_prune_selection() -> None:
    newest_first = [
        summary("e", None),
        summary("d", 50),
        summary("c", 30, name="g"),
        summary("b", 40),
        summary("a", 10),
    ]

    def selected(finished_before: int, keep: int = 0, flow: str | None = None) -> list[str]:
        return [run.run_id for run in runs_to_prune(newest_first, finished_before, keep, flow)]

    assert selected(100) == ["a", "b", "c", "d"]
    assert selected(40) == ["a", "b", "c"]
    assert selected(100, keep=2) == ["a", "b"]
    assert selected(100, keep=2, flow="f") == ["a"]
    assert selected(39, keep=1) == ["a", "c"]
    assert selected(9) == []
