"""Multiprocess tests of `approve`, `reject`, `signal`, `inbox` and interactive prompts."""

from __future__ import annotations

import json
import re
import signal
from pathlib import Path
from typing import Any

import pytest

from graft.platform.system import user_name
from tests.support.commands import Graft
from tests.support.terminals import Program, Terminal
from tests.support.waiting import until_sync

ME = user_name()


@pytest.fixture(autouse=True)
def flow(write: Any) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "ship"
        [nodes.review]
        wait = "approval"
        ask = "Ship it?"
        fields = { percent = { type = "int", min = 1, default = 100 } }
        [nodes.ship]
        run = 'touch begun; until test -e go; do sleep 0.05; done; echo "$PERCENT"'
        env = { PERCENT = "${ review.out.percent }" }
        output = "json"
        [outputs]
        percent = "${ ship.out }"
        by = "${ review.out.by }"
        """,
    )


def test_approval_survives_process_crash(graft: Graft, tmp_path: Path) -> None:
    code, _, err = graft("run", "flow.toml", "--id", "one")
    assert code == 3
    assert "graft approve one/review" in err
    assert json.loads(graft("inbox", "--json").out)["ask"] == "Ship it?"
    with Program("approve", "one", "--field", "percent=20", cwd=tmp_path) as answer:
        answer.see("approved one/review")
        until_sync((tmp_path / "begun").exists)
        answer.send(signal.SIGKILL)
        answer.end()
    (tmp_path / "go").touch()
    code, out, _ = graft("resume", "one")
    assert code == 0
    assert json.loads(out) == {"percent": 20, "by": ME}
    assert "the inbox is empty" in graft("inbox").err


def test_inbox_shows_allowed_field_values(graft: Graft, write: Any) -> None:
    fields = "{ channel = { type = 'enum', values = ['beta', 'stable'] }, count = { type = 'int?' } }"
    write("flow.toml", f"[nodes.review]\nwait = 'approval'\nask = 'Ship it?'\nfields = {fields}\n")
    assert graft("run", "flow.toml", "--id", "one").code == 3
    assert "graft approve one/review --field channel='beta|stable' --field count=INT\n" in graft("inbox").out


@pytest.mark.release
def test_prompt_repeats_until_input_is_valid(tmp_path: Path) -> None:
    (tmp_path / "go").touch()
    with Terminal("run", "flow.toml", cwd=tmp_path, columns=120) as run:
        run.see("review asks:\nShip it?")
        run.see("approve?")
        run.press("y\n")
        run.see("percent (int, default 100)")
        run.press("0\n")
        run.see("`percent`: it must be at least 1, got 0")
        run.press("yes\n")
        run.see("at least 1, got 0\n")
        run.press("30\n")
        assert run.end() == 0
        assert '"percent": 30' in run.text


@pytest.mark.release
def test_prompt_is_dismissed_when_approved_elsewhere(graft: Graft, tmp_path: Path) -> None:
    (tmp_path / "go").touch()
    with Terminal("run", "flow.toml", "--id", "one", cwd=tmp_path, columns=120) as run:
        run.see("approve?")
        assert graft("approve", "one/review")[::2] == (0, "approved one/review\n")
        run.see(f"review is no longer waiting: approved by {ME}")
        assert run.end() == 0


@pytest.mark.release
def test_prompt_can_be_deferred_or_rejected(tmp_path: Path) -> None:
    with Terminal("run", "flow.toml", "--id", "one", cwd=tmp_path, columns=120) as run:
        run.see("approve?")
        run.press("\n")
        assert run.end() == 3
    with Terminal("resume", "one", cwd=tmp_path, columns=120) as run:
        run.see("leave it waiting: ")
        run.press("\x03")
        assert run.end() == 3
        assert re.search(r"leave it waiting: (\^C)?\n", run.text)
    with Terminal("resume", "one", cwd=tmp_path, columns=120) as run:
        run.see("approve?")
        run.press("n\n")
        run.see("reason:")
        run.press("too late\n")
        assert run.end() == 1
        assert f"review was rejected by {ME}: too late" in run.text


def test_early_signal_is_buffered(graft: Graft, tmp_path: Path, write: Any) -> None:
    write(
        "paid.toml",
        """
        graft = 1
        [nodes.first]
        run = 'touch begun; until test -e go; do sleep 0.05; done'
        [nodes.paid]
        needs = ["first"]
        wait = "signal"
        [outputs]
        paid = "${ paid.out }"
        """,
    )
    with Program("run", "paid.toml", "--id", "one", cwd=tmp_path) as run:
        until_sync((tmp_path / "begun").exists)
        assert graft("signal", "one", "paid", '{"cents": 7}')[::2] == (0, "sent paid to one\n")
        (tmp_path / "go").touch()
        assert run.end() == 0
        assert json.loads(run.out) == {"paid": {"cents": 7}}
    assert f"signal: paid, sent by {ME}" in graft("events", "one").out
    code, _, err = graft("signal", "one", "paid", "{")
    assert code == 2
    assert "is not JSON" in err


def test_the_hint_for_a_signal_has_a_placeholder_if_it_needs_a_payload(graft: Graft, write: Any) -> None:
    write(
        "rental.py",
        """
        from graft import flow, signal

        @flow
        async def rental() -> None:
            await signal("picked_up", returns=str)
            await signal("returned", returns=str | None)
        """,
    )
    started = graft("run", "rental.py", "--id", "r")
    assert "graft signal r picked_up JSON " in started.err
    assert "JSON is its payload, of type string" in started.err
    assert "`graft signal r picked_up JSON`" in graft("explain", "r").out

    picked_up = graft("signal", "r", "picked_up", '"Ann"')
    assert "graft signal r returned " in picked_up.err
    assert "JSON" not in picked_up.err
    assert graft("signal", "r", "returned").code == 0


def test_a_waiting_run_is_not_called_interrupted(graft: Graft, write: Any) -> None:
    write("flow.toml", 'graft = 1\nname = "f"\nnodes.go.wait = "signal"')
    assert graft("run", "flow.toml", "--id", "r").code == 3
    result = graft("signal", "r", "go")
    assert result.code == 0
    assert result.err.startswith("sent go to r\nresuming r here\n")


def test_a_finished_run_reports_its_unread_signals(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        'graft = 1\nname = "f"\nnodes.go.wait = "approval"\nnodes.word = { wait = "signal", needs = ["go"] }',
    )
    assert graft("run", "flow.toml", "--id", "r").code == 3
    for _ in range(3):
        assert "unread" not in graft("signal", "r", "word").err
    warning = "warning: run r finished with unread signals: word (2 times)"
    assert warning in graft("approve", "r/go").err
    assert warning in graft("show", "r").out
    assert json.loads(graft("show", "r", "--json").out.splitlines()[0])["unread_signals"] == ["word", "word"]
