"""Step output is shown live or at the end of the run, depending on the log mode."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from graft.cli.options.verbosity import choose_log_mode
from tests.support.commands import Graft
from tests.support.terminals import Program, Terminal

FLOW = """
    graft = 1
    name = "shop"
    [nodes.fetch]
    run = "echo fetching"
    [nodes.pick]
    needs = ["fetch"]
    for_each = ["red", "blue"]
    run = "echo picking $X"
    env = { X = "${ item }" }
    [nodes.ship]
    needs = ["pick"]
    run = "echo loading; test -e van || { echo no van >&2; exit 3; }"
    [outputs]
    n = "${ len(pick.out) }"
"""
PREFIXED = ["fetch | fetching", "pick[0] red | picking red", "pick[1] blue | picking blue"]
TAIL = ["    │ loading", "    │ no van"]


@pytest.fixture
def shop(write: Any, tmp_path: Path) -> Path:
    write("flow.toml", FLOW)
    return tmp_path


def lines_of(text: str) -> list[str]:
    return text.splitlines()


def ending(text: str) -> int:
    return next(at for at, line in enumerate(lines_of(text)) if line.startswith("✗ shop failed"))


@pytest.mark.parametrize(
    ("requested", "environment", "on_terminal", "more", "shown"),
    [
        (None, {}, True, {}, "all"),
        (None, {}, False, {}, "failed"),
        (None, {"CI": "true"}, True, {}, "failed"),
        (None, {"CI": ""}, True, {}, "all"),
        (None, {"CI": "false"}, True, {}, "all"),
        (None, {}, True, {"quiet": True}, "failed"),
        (None, {}, True, {"as_json": True}, "failed"),
        ("all", {"CI": "1"}, False, {"quiet": True, "as_json": True}, "all"),
        ("none", {}, True, {}, "none"),
    ],
)
def test_log_mode_selection(
    requested: str | None, environment: Mapping[str, str], on_terminal: bool, more: dict[str, bool], shown: str
) -> None:
    assert choose_log_mode(requested, environment, on_terminal=on_terminal, **more) == shown


@pytest.mark.parametrize("expected", [[], ["--ephemeral"]])
def test_without_flags_only_failures_are_printed(graft: Graft, shop: Path, expected: list[str]) -> None:
    result = graft("run", "flow.toml", *expected)
    assert result.code == 1
    lines = lines_of(result.err)
    assert sorted(line for line in lines if line.startswith("    │")) == TAIL  # stdout and stderr may interleave
    assert not any(" | " in line for line in lines)
    assert sorted(path.name for path in shop.iterdir() if path.name != ".graft") == ["flow.toml"]


@pytest.mark.parametrize("expected", [[], ["--ephemeral"]])
def test_logs_all_streams_every_line(graft: Graft, shop: Path, expected: list[str]) -> None:
    result = graft("run", "flow.toml", "--logs", "all", *expected)
    lines = lines_of(result.err)
    shown = [line for line in lines if " | " in line]
    assert sorted(shown) == sorted([*PREFIXED, "ship | loading", "ship | no van"])
    assert all(lines.index(line) < ending(result.err) for line in shown)


def test_logs_none_hides_step_output(graft: Graft, shop: Path) -> None:
    result = graft("run", "flow.toml", "--logs", "none")
    assert "ship  exit.3: the command exited with 3" in result.err
    assert not any(word in result.err for word in ("loading", "no van", "picking"))


def test_quiet_and_verbose(graft: Graft, shop: Path) -> None:
    quiet = graft("run", "flow.toml", "-q")
    assert lines_of(quiet.err)[0].startswith("✗ shop failed")
    (shop / "van").touch()
    assert lines_of(graft("retry", "last", "-q").err)[0].startswith("✓ shop succeeded")
    quiet = graft("run", "flow.toml", "-q")
    assert (len(lines_of(quiet.err)), quiet.out) == (1, '{"n": 2}\n')
    plain, verbose = graft("run", "flow.toml"), graft("run", "flow.toml", "-v")
    assert set(PREFIXED) <= set(lines_of(verbose.err))
    assert verbose.out == plain.out
    running = re.compile(r"pick\[0\] +running")
    assert running.search(verbose.err)
    assert not running.search(plain.err)
    assert graft("run", "flow.toml", "-q", "-v").code == 2


def test_lines_as_json(graft: Graft, shop: Path) -> None:
    (shop / "van").touch()
    plain = [json.loads(line) for line in graft("run", "flow.toml", "--json").out.splitlines()]
    assert {record["type"] for record in plain} == {"event", "result"}
    records = [json.loads(line) for line in graft("run", "flow.toml", "--json", "--logs", "all").out.splitlines()]
    logs = {(record["path"], record["text"]) for record in records if record["type"] == "log"}
    assert ("pick[1]", "picking blue") in logs
    assert len(logs) == 4
    assert records[-1]["type"] == "result"


def groups(text: str) -> dict[str, list[str]]:
    """Return the lines of each GitHub Actions log group, excluding the stop-commands markers."""
    sections: dict[str, list[str]] = {}
    name = token = ""
    for line in text.splitlines():
        if line.startswith("::group::"):
            name = line.removeprefix("::group::")
            assert name not in sections
            sections[name] = []
        elif line.startswith("::stop-commands::"):
            token = line.removeprefix("::stop-commands::")
        elif line == f"::{token}::":
            token = ""
        elif line == "::endgroup::":
            assert not token
            name = ""
        elif name:
            sections[name].append(line)
    return sections


def test_github_actions_log_groups(graft: Graft, shop: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GITHUB_ACTIONS", "true")
    failed = graft("run", "flow.toml").err
    assert {name: sorted(lines) for name, lines in groups(failed).items()} == {"ship": ["loading", "no van"]}
    assert "::error title=ship::exit.3: the command exited with 3" in lines_of(failed)
    every = graft("run", "flow.toml", "--logs", "all").err
    names = ["fetch", "pick[0] red", "pick[1] blue", "ship"]
    assert sorted(groups(every)) == names
    assert every.count("no van") == 1
    none = graft("run", "flow.toml", "--logs", "none").err
    assert groups(none) == {}
    assert "::error title=ship::" in none


def test_step_cannot_inject_workflow_commands(graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GITHUB_ACTIONS", "true")
    write("flow.toml", 'graft = 1\nname = "bad"\n[nodes.a]\nrun = "echo ::endgroup::; echo ::add-path::x; exit 1"\n')
    lines = lines_of(graft("run", "flow.toml").err)
    start = next(at for at, line in enumerate(lines) if line.startswith("::stop-commands::"))
    end = lines.index(f"::{lines[start].removeprefix('::stop-commands::')}::")
    assert lines[start + 1 : end] == ["::endgroup::", "::add-path::x"]


def test_retry_shows_only_new_output(graft: Graft, shop: Path) -> None:
    graft("run", "flow.toml", "--id", "mine")
    (shop / "van").touch()
    result = graft("retry", "mine", "--logs", "all")
    assert [line for line in lines_of(result.err) if " | " in line] == ["ship | loading"]


def test_waiting_run_shows_step_output(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "parked"
        [nodes.a]
        run = "echo trying; exit 1"
        retry = { attempts = 1, then = "pause" }
        """,
    )
    result = graft("run", "flow.toml", "--logs", "all")
    assert result.code == 3
    assert "a | trying" in lines_of(result.err)


def test_control_sequences_are_escaped(graft: Graft, write: Any) -> None:
    write("flow.toml", 'graft = 1\nname = "odd"\n[nodes.a]\nrun = "printf \'\\\\033[2Jgone\\\\n\'"\n')
    result = graft("run", "flow.toml", "--logs", "all")
    assert result.code == 0
    assert "a | \\x1b[2Jgone" in result.err
    assert "\x1b" not in result.err


def test_logs_appear_above_live_tree(shop: Path) -> None:
    (shop / "van").touch()
    with Terminal("run", "flow.toml", cwd=shop) as terminal:
        assert terminal.end() == 0
    at = [terminal.text.index(line) for line in (*PREFIXED, "ship | loading", "✓ shop succeeded")]
    assert max(at) == at[-1]
    assert "\x1b[36mfetch | \x1b[0m" in terminal.seen
    with Terminal("run", "flow.toml", cwd=shop, env={"CI": "true"}) as terminal:
        assert terminal.end() == 0
    assert "fetch | " not in terminal.text


@pytest.mark.parametrize("count", [30_000, pytest.param(100_000, marks=pytest.mark.release)])  # more than pipes hold
def test_slow_reader_does_not_block_step(write: Any, tmp_path: Path, count: int) -> None:
    os.mkfifo(tmp_path / "done")
    write("flow.toml", f'graft = 1\nname = "loud"\n[nodes.a]\nrun = "seq {count}; echo > done; echo last"\n')
    with Program("run", "flow.toml", "--logs", "all", cwd=tmp_path) as program:
        (tmp_path / "done").read_bytes()  # no output has been consumed yet
        assert program.end() == 0
    lines = program.err.splitlines()
    assert [line for line in lines if line.startswith("a | ")] == [f"a | {n + 1}" for n in range(count)] + ["a | last"]


TOLERATED = """
    graft = 1
    name = "matrix"
    [nodes.test]
    needs = ["lint"]  # otherwise a failure could cancel it
    join = "all_done"
    for_each = [0, 3]
    max_parallel = 1
    tolerate = 1
    run = 'echo "tests of $N"; exit "$N"'
    env = { N = "${ item }" }
    [nodes.lint]
    run = "echo untidy; exit 4"
    on_failure = "continue"
    [nodes.end]
    needs = ["test"]
    run = "test ! -e broken"
"""


@pytest.mark.parametrize("code", [0, 1])
def test_tolerated_failures_show_log_tail(graft: Graft, write: Any, tmp_path: Path, code: int) -> None:
    write("flow.toml", TOLERATED)
    if code:
        (tmp_path / "broken").touch()
    result = graft("run", "flow.toml")
    assert result.code == code
    assert "\ntest[1] 3  exit.3: the command exited with 3  (tolerated)\n    │ tests of 3\n" in result.err
    assert "\nlint  exit.4: the command exited with 4  (tolerated)\n    │ untidy\n" in result.err
    assert "end  exit.1: the command exited with 1\n" in result.err or not code
    assert "tests of" not in graft("run", "flow.toml", "--logs", "none").err
    assert "tolerated" not in graft("run", "flow.toml", "-q").err


def test_tolerated_failures_outlast_the_live_tree(write: Any, tmp_path: Path) -> None:
    write("flow.toml", TOLERATED)
    with Terminal("run", "flow.toml", cwd=tmp_path) as terminal:
        assert terminal.end() == 0
    assert "exit.4: the command exited with 4  (tolerated)" in terminal.text.rpartition("succeeded in")[2]


def test_tolerated_failures_are_github_actions_warnings(
    graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GITHUB_ACTIONS", "true")
    write("flow.toml", TOLERATED)
    for flags in ([], ["--logs", "failed"]):
        output = graft("run", "flow.toml", *flags).err
        assert groups(output) == {"test[1]": ["tests of 3"], "lint": ["untidy"]}
        assert "::warning title=test[1]::exit.3: the command exited with 3" in lines_of(output)
        assert "::error" not in output


def test_step_paths_in_hints_are_shell_quoted(graft: Graft, write: Any) -> None:
    write("flow.toml", TOLERATED.replace("tolerate = 1", ""))
    assert "  graft logs mine 'test[1]'  show the full log" in graft("run", "flow.toml", "--id", "mine").err
    assert "  graft logs mine 'test[1]'  shows the full log" in graft("show", "mine", "test[1]").out
    assert "  graft logs mine lint  shows the full log" in graft("show", "mine", "lint").out
