"""Multiprocess tests of `pause`, `unpause`, step cancellation and attribution."""

from __future__ import annotations

import json
import signal
from pathlib import Path
from typing import Any

import pytest

from graft.api import exit_codes
from graft.cli.read_session import read
from graft.cli.render.run_details import run_lines
from graft.cli.render.summary import next_commands, waiting_lines
from graft.platform.system import user_name
from graft.use_cases.connections.location import Location
from tests.support.commands import Graft
from tests.support.plans import START, plan_of, run_of, step, task
from tests.support.terminals import Program
from tests.support.waiting import until_sync

WAITING = 'touch "$GRAFT_STEP.begun"; until test -e "$GRAFT_STEP.go"; do sleep 0.05; done; echo ended'
ME = user_name()


@pytest.fixture(autouse=True)
def flow(write: Any) -> None:
    write(
        "flow.toml",
        f"""
        graft = 1
        name = "shop"
        [nodes.first]
        run = '''{WAITING}'''
        [nodes.second]
        needs = ["first"]
        run = "echo second"
        [outputs]
        said = "${{ default(second.out, 'nothing') }}"
        """,
    )
    write(
        "map.toml",
        f"""
        graft = 1
        name = "many"
        [nodes.pick]
        for_each = [1, 2, 3]
        tolerate = 1
        [nodes.pick.nodes.pack]
        run = '''mkdir -p "$(dirname "$GRAFT_STEP")"; {WAITING}'''
        """,
    )


def test_read_observes_previous_command(graft: Graft, tmp_path: Path) -> None:
    """The owner's stored state lags slightly behind its log."""
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as run:
        until_sync((tmp_path / "first.begun").exists)
        location = Location(str(tmp_path / ".graft"))
        for operation, condition in (("pause", "paused"), ("unpause", "running")) * 2:
            assert graft(operation, "one").code == 0
            assert read(location, lambda source: source.summary("one")).condition == condition
        (tmp_path / "first.go").touch()
        assert run.end() == exit_codes.SUCCEEDED, run.err


def test_paused_run_waits_in_foreground_until_unpaused(graft: Graft, tmp_path: Path) -> None:
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as run:
        until_sync((tmp_path / "first.begun").exists)
        assert graft("pause", "one", "--reason", "deploy  freeze")[::2] == (0, "paused one\n")
        run.see(f"paused: by {ME}: deploy freeze")
        run.see("the rest wait for `graft unpause one`")
        (tmp_path / "first.go").touch()
        run.see("succeeded in")
        _, shown, _ = graft("show", "one")
        assert "shop paused after" in shown
        assert f"paused by {ME}: deploy freeze" in shown
        assert f"  paused by {ME}: deploy freeze\n" in graft("explain", "one").out
        again = graft("pause", "one")
        assert again[0] != 0
        assert f"run one is already paused: by {ME}: deploy freeze" in again[2]
        assert graft("unpause", "one", "--reason", "done")[::2] == (0, "unpaused one\n")
        assert run.end() == 0
        assert json.loads(run.out) == {"said": "second"}
    events = graft("events", "one").out
    assert f"one  by {ME}: deploy freeze" in events
    assert f"one  by {ME}: done" in events


def test_pause_survives_crash_and_requires_explicit_resume(graft: Graft, tmp_path: Path) -> None:
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as run:
        until_sync((tmp_path / "first.begun").exists)
        assert graft("pause", "one").code == 0
        run.send(signal.SIGKILL)
        run.end()
    shown = graft("show", "one").out
    assert "shop paused after" in shown
    assert "first   interrupted" in shown, "nothing runs any more"
    explained = graft("explain", "one", "first").out
    assert explained.startswith(
        f"first is interrupted\n  the run was paused by {ME}: continue it with `graft resume one`\n"
    )
    code, _, err = graft("resume")
    assert code == 2
    assert f"run one was paused by {ME}" in err
    code, _, err = graft("unpause", "one")
    assert code != 0
    assert "no process is running one: it is paused" in err
    assert "`graft resume one` continues it" in err
    (tmp_path / "first.go").touch()
    code, out, err = graft("resume", "one")
    assert (code, json.loads(out)) == (0, {"said": "second"})
    assert f"it was paused by {ME}" in err


def test_finished_run_cannot_be_paused(graft: Graft, tmp_path: Path) -> None:
    (tmp_path / "first.go").touch()
    assert graft("run", "flow.toml", "--id", "one").code == 0
    code, _, err = graft("pause", "one")
    assert code != 0
    assert "run one has already finished: succeeded" in err
    code, _, err = graft("cancel", "one", "--reason", "x" * 400)
    assert code != 0


def test_unpause_of_running_run_and_long_reason_are_rejected(graft: Graft, tmp_path: Path) -> None:
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as run:
        until_sync((tmp_path / "first.begun").exists)
        code, _, err = graft("unpause", "one")
        assert code != 0
        assert "run one was not paused by a user: it is running" in err
        code, _, err = graft("pause", "one", "--reason", "x" * 400)
        assert code == 2
        assert "the reason has 400 characters; the limit is 300" in err
        (tmp_path / "first.go").touch()
        assert run.end() == 0


@pytest.mark.parametrize("words", [("many-1/pick[1]/pack",), ("many-1", "pick[1]/pack"), ("many-1/pick[1]",)])
def test_a_step_an_item_and_a_group_are_cancelled_by_path(graft: Graft, tmp_path: Path, words: tuple[str, ...]) -> None:
    with Program("run", "map.toml", "--id", "many-1", cwd=tmp_path) as run:
        until_sync((tmp_path / "pick[1]" / "pack.begun").exists)
        code, _, err = graft("cancel", *words, "--reason", "wrong file")
        path = words[-1].removeprefix("many-1/")
        assert (code, err) == (0, f"cancelled {path} of run many-1\n")
        for n in (0, 2):
            until_sync((tmp_path / f"pick[{n}]" / "pack.begun").exists)
            (tmp_path / f"pick[{n}]" / "pack.go").touch()
        assert run.end() == 0, run.err
    reason = f"cancelled by {ME}: wrong file"
    assert reason in graft("explain", "many-1/pick[1]/pack").out
    assert reason in graft("show", "many-1", "--all").out


def test_cancel_retry_and_remove_record_user(graft: Graft, tmp_path: Path) -> None:
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as run:
        until_sync((tmp_path / "first.begun").exists)
        assert graft("cancel", "one", "--reason", "wrong file").code == 0
        assert run.end() == 4
    assert f"cancelled by {ME}: wrong file" in graft("explain", "one").out
    (tmp_path / "first.go").touch()
    assert graft("retry", "one", "--reason", "right file").code == 0
    assert f"retried by {ME}: right file" in graft("events", "one").out
    assert graft("rm", "one", "--reason", "tidy").code == 0
    (line,) = (tmp_path / ".graft" / "audit.log").read_text().splitlines()
    record = json.loads(line)
    assert (record["reason"], record["identity"]) == ("removed", ME)
    assert record["text"] == f"removed by {ME}: tidy (one)"


def test_run_blocked_by_full_store_reports_reason() -> None:
    """No step is waiting, so the reason must come from the run. A retry must not be suggested."""
    record: Any = {"status": "waiting", "paused": "store_full", "waiting": "room in the store: see `graft status`"}
    view = run_of(plan_of(task("a"), task("b")), step("a"), step("b", "queued"), **record)
    expected = [("  waiting for room in the store: see `graft status`", "yellow")]
    assert list(waiting_lines(view)) == [expected]
    assert expected in list(run_lines(view, START, everything=False, unicode=True))
    assert [command for command, _ in next_commands(view, exit_codes.WAITING, "")] == [
        "graft show shop-1",
        "graft resume shop-1",
    ]
