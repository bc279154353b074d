"""The root command: help, unknown commands and import cost."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import click
import pytest

from graft.cli.app import ALIASES, cli
from graft.cli.overview import COMMANDS, FIRST_STEPS, OPTIONS
from graft.utilities.suggestions import closest
from tests.support.commands import Graft

CONTRACT = """
    run check fmt schema graph export explain diff new resume retry resolve upgrade replay runs show logs events
    artifacts signal approve reject pause unpause cancel schedule backfill serve member snapshot backup restore doctor
    sim test ui top resources inbox cache nodes deploy flows token audit keys quota request state stream choose-keys
    dismiss
    worker
"""


def test_all_expected_commands_are_registered() -> None:
    assert COMMANDS.keys() - {
        "certs",
        "compact",
        "completion",
        "config",
        "dev",
        "lsp",
        "import",
        "prune",
        "queue",
        "failover",
        "recover",
        "release",
        "rm",
        "status",
    } == set(CONTRACT.split())


def test_every_registered_command_loads() -> None:
    assert [name for name in COMMANDS if cli.get_command(click.Context(cli), name) is None] == []


def test_aliases_resolve_without_shadowing_commands() -> None:
    assert {guess.split()[0] for guess in ALIASES.values()} <= {*COMMANDS, "--version"}
    assert not ALIASES.keys() & COMMANDS.keys()


def test_help_lists_every_command(graft: Graft) -> None:
    result = graft("--help")
    assert result.code == 0
    assert [name for name in COMMANDS if f"\n  {name} " not in result.out] == []


def test_help_starts_with_the_everyday_commands(graft: Graft) -> None:
    listed = [line.split()[0] for line in graft("--help").out.splitlines() if line[2:13].strip() in COMMANDS]
    assert listed[:3] == ["new", "run", "sim"]
    assert sorted(listed) == sorted(COMMANDS)


def test_the_first_screen_of_the_help_shows_how_to_write_run_and_simulate(graft: Graft) -> None:
    screen = "\n".join(graft("--help").out.splitlines()[:24])
    commands = re.findall(r"^  \$ (.+?) +#", screen, re.MULTILINE)
    assert commands == ["graft new demo", "graft run demo/flow.toml", "graft sim demo/flow.toml"]
    assert "in CI" in screen


@pytest.mark.release
def test_the_first_steps_in_the_help_work(graft: Graft) -> None:
    results = [graft(*command.split()[1:]) for command in FIRST_STEPS]
    assert [result.code for result in results] == [0, 0, 0]
    assert "no violations" in results[-1].out


def test_help_lists_every_option_as_click_would() -> None:
    context = click.Context(cli, **cli.context_settings)
    assert dict(filter(None, (param.get_help_record(context) for param in cli.get_params(context)))) == OPTIONS


@pytest.mark.parametrize("columns", ["20", "50", "100", "1000"])
def test_help_fits_the_terminal(graft: Graft, monkeypatch: pytest.MonkeyPatch, columns: str) -> None:
    monkeypatch.setenv("COLUMNS", columns)
    assert max(map(len, graft("-h").out.splitlines())) <= min(max(int(columns), 50), 100)


def test_invalid_columns_variable_is_ignored(graft: Graft, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "8²")
    assert graft("-h").code == 0


@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_has_help(graft: Graft, name: str) -> None:
    result = graft(name, "--help")
    assert (result.code, result.err) == (0, "")
    assert result.out.startswith(f"Usage: graft {name} ")


def test_no_command_shows_the_help_and_is_a_usage_error(graft: Graft) -> None:
    result = graft()
    assert (result.code, result.out) == (2, "")
    assert result.err.startswith("Usage: graft")


def test_version(graft: Graft) -> None:
    result = graft("--version")
    assert result.code == 0
    assert result.out.startswith("graft 0.")


@pytest.mark.parametrize(
    ("name", "message", "hint"),
    [
        ("resum", "unknown command `resum`", "did you mean `graft resume`?"),
        ("ps", "unknown command `ps`", "did you mean `graft runs`?"),
        ("describe", "unknown command `describe`", "did you mean `graft show RUN`?"),
        ("start", "unknown command `start`", "did you mean `graft run`?"),
        ("list", "unknown command `list`", "did you mean `graft runs`?"),
        ("version", "unknown command `version`", "did you mean `graft --version`?"),
        ("flow.toml", "unknown command `flow.toml`", "did you mean `graft run flow.toml`?"),
        ("xyzzy", "unknown command `xyzzy`", "`graft --help` lists the commands"),
        ("users", "unknown command `users`", "`graft --help` lists the commands"),
    ],
)
def test_unknown_command(graft: Graft, name: str, message: str, hint: str) -> None:
    result = graft(name, "--anything")
    assert (result.code, result.out) == (2, "")
    assert result.err == f"error: {message}\n  {hint}\n"


@pytest.mark.parametrize(
    ("word", "suggestions"),
    [
        ("stauts", ["status"]),
        ("Status", ["status"]),
        ("compl", ["completion"]),
        ("bakcup", ["backup"]),
        ("secrets", []),
        ("login", []),
        ("task", []),
        ("", []),
    ],
)
def test_only_close_matches_are_suggested(word: str, suggestions: list[str]) -> None:
    assert closest(word, COMMANDS) == suggestions


def test_closest_match_comes_first() -> None:
    assert closest("pack", ["park", "packs", "peck", "unpack"], limit=2) == ["packs", "park"]


def test_status_with_run_argument_suggests_show(graft: Graft) -> None:
    result = graft("status", "last")
    assert (result.code, "`graft show RUN` shows a run" in result.err) == (2, True)


@pytest.mark.parametrize("words", [("--b", "false"), ("--b", "No"), ("--no-b=true",)])
def test_a_flag_takes_no_value(graft: Graft, words: tuple[str, ...]) -> None:
    Path("flow.toml").write_text("[params.b]\ntype = 'bool'\ndefault = true\n[nodes.a]\nvalue = '${ params.b }'")
    result = graft("run", "flow.toml", *words)
    assert result.code == 2
    assert "a flag takes no value: `--" in result.err


def test_non_utf8_run_id_is_rejected(graft: Graft) -> None:
    result = graft("resolve", "\udcff", "--did")
    assert (result.code, "must be valid UTF-8" in result.err) == (2, True)


def test_unknown_option(graft: Graft) -> None:
    result = graft("fmt", "--chek", "x.toml")
    assert result.code == 2
    assert "--check" in result.err
    assert "see `graft fmt --help`" in result.err


def test_help_imports_nothing_heavy() -> None:
    """`--help` is fast only because it avoids these imports."""
    script = (
        "import sys, graft.cli; graft.cli.main(['--help']);"
        "heavy = {'click', 'inspect', 'shutil', 'attr', 'msgspec', 'graft.plan', 'graft_dsl'};"
        "print(sorted(heavy & sys.modules.keys()), file=sys.stderr)"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stderr == "[]\n"
