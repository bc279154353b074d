"""Searching runs by params, errors and text, locally and on a server."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from graft.use_cases.connections.data_directory import has_owner
from tests.support.background import background_server
from tests.support.commands import Graft
from tests.support.terminals import graft_process
from tests.support.waiting import until_sync

DEPLOY = """
graft = 1
name = "deploy"
labels = { team = "shop" }
[params.env]
type = "string"
[params.tries]
type = "int"
default = 3
[params.token]
type = "string"
default = ""
secret = true
[nodes.check]
when = "params.env == 'prod'"
fail = "the disk is full"
"""
OTHER = "graft = 1\nname = 'other'\n[nodes.a]\nvalue = 1\n"


@pytest.fixture(params=["directory", "server"])
def at(request: Any, graft: Graft, write: Any, tmp_path: Path) -> Iterator[tuple[str, ...]]:
    write("deploy.toml", DEPLOY)
    write("other.toml", OTHER)
    if request.param == "directory":
        yield from _runs(graft, ())
    else:
        with background_server(tmp_path / "server") as address:
            yield from _runs(graft, ("--server", address))


def _runs(graft: Graft, at: tuple[str, ...]) -> Iterator[tuple[str, ...]]:
    graft("run", "deploy.toml", "--env", "prod", "--token", "hush-hush-1", "--id", "d-prod", *at)
    graft("run", "deploy.toml", "--env", "test", "--tries", "5", "--id", "d-test", *at)
    graft("run", "other.toml", "--id", "o-1", *at)
    yield at


def find_runs(graft: Graft, *arguments: str) -> list[str]:
    result = graft("runs", "--json", *arguments)
    assert result.code == 0, result.err
    return [json.loads(line)["run"] for line in result.out.splitlines()]


def test_filters_and_text_search(graft: Graft, at: tuple[str, ...]) -> None:
    for where, expected in {
        "params.env == 'prod'": ["d-prod"],
        "params.env != 'prod'": ["o-1", "d-test"],  # a missing param is null
        "params.tries > 3": ["d-test"],  # an operation that is invalid on null does not match
        "params['tries'] == 3 or name == 'other'": ["o-1", "d-prod"],
        "labels.team == 'shop' and status == 'failed'": ["d-prod"],
        "error.type == 'failed'": ["d-prod"],
        "'disk' in error.text": ["d-prod"],
        "params.token == 'hush-hush-1'": [],
    }.items():
        assert find_runs(graft, "--where", where, *at) == expected, where
    for search, expected in {
        "disk FULL": ["d-prod"],
        "full moon": [],
        "shop": ["d-test", "d-prod"],
        "hush": [],
        "other": ["o-1"],
        "test": ["d-test"],
    }.items():
        assert find_runs(graft, "--search", search, *at) == expected, search
    assert find_runs(graft, "--search", "shop", "--where", "params.tries == 5", "--limit", "1", *at) == ["d-test"]
    assert find_runs(graft, "--all", *at) == ["o-1", "d-test", "d-prod"]
    result = graft("runs", "--where", "error.tpe == 'x'", *at)
    assert (result.code, "did you mean" in result.err) == (2, True)
    result = graft("runs", "--where", "1 / (generation - 1) > 0", *at)
    assert (result.code, "error: --where: division by zero" in result.err, "(for run " in result.err) == (2, True, True)
    assert graft("runs", "--search", "!?", *at).code == 2


def detach(graft: Graft, name: str, at: tuple[str, ...]) -> None:
    """Start a detached run. The command that spawns a daemon is a subprocess, because the daemon outlives it."""
    words = ("run", f"{name}.toml", "--id", name, "--detach", *at)
    code, _, err = graft(*words) if at or has_owner(".graft") else graft_process(*words, cwd=Path.cwd())
    assert code == 0, err


@pytest.mark.slow
def test_waiting_filter_includes_runs_with_other_active_steps(graft: Graft, write: Any, at: tuple[str, ...]) -> None:
    steps = {
        "asks": "wait = 'approval'\nask = 'ok?'",
        "doubts": "run = 'kill -9 $$'\neffect = 'once'",
        "parked": "run = 'false'\nretry = { attempts = 1, then = 'pause' }",
        "sleeps": "sleep = '1h'",
    }
    try:
        for name, step in steps.items():
            write(f"{name}.toml", f"[nodes.long]\nsleep = '1h'\n[nodes.step]\n{step}")
            detach(graft, name, at)
        until_sync(lambda: len(graft("inbox", "--json", *at).out.splitlines()) == 3)
        assert find_runs(graft, "--waiting", *at) == ["parked", "doubts", "asks"]
        assert find_runs(graft, "--waiting", "--limit", "1", "--where", "name != 'parked'", *at) == ["doubts"]
        assert "step: approval: ok?" in graft("runs", "asks", "--waiting", *at).out
        record = json.loads(graft("runs", "asks", "--waiting", "--json", *at).out)
        assert (record["status"], record["waiting"]) == ("running", "step: approval: ok?")
    finally:
        for name in steps:
            graft("cancel", name, *at)


@pytest.mark.release
def test_step_with_running_check_needs_no_attention(graft: Graft, write: Any, at: tuple[str, ...]) -> None:
    write("pay.toml", "[nodes.pay]\nrun = 'kill -9 $$'\neffect = 'once'\ncheck = { run = 'sleep 300' }")
    detach(graft, "pay", at)
    try:
        until_sync(lambda: "pay/check" in graft("show", "pay", "--json", *at).out)
        assert (graft("inbox", "--json", *at).out, find_runs(graft, "--waiting", *at)) == ("", [])
    finally:
        graft("cancel", "pay", *at)


def test_runs_by_time_and_order_and_logs_by_level(graft: Graft, write: Any) -> None:
    write("loud.toml", "graft = 1\nname = 'loud'\n[nodes.a]\nrun = 'echo fine; echo ERROR disk'\n")
    for run_id in "abcd":
        assert graft("run", "loud.toml", "--id", run_id).code == 0

    def listed(*options: str) -> list[str]:
        return [json.loads(line)["run"] for line in graft("runs", "--json", *options).out.splitlines()]

    assert listed("--since", "1h", "--sort", "oldest", "--limit", "1") == ["a"]
    assert listed("--until", "9000-01-01", "--sort", "oldest", "--all") == list("abcd")
    assert listed("--until", "1h") == []
    assert "--until soon: expected a duration or a timestamp" in graft("runs", "--until", "soon").err
    assert graft("logs", "a", "--level", "warning").out == "a | ERROR disk\n"
