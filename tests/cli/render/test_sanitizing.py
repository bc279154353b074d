"""Untrusted text cannot control the terminal, and survives any output encoding."""

from __future__ import annotations

import ast
import io
import json
import os
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import graft.cli
from graft.cli.render import terminal
from graft.cli.render.terminal import Paint, sanitize
from graft.utilities.safe_text import json_text, plain_text
from tests.support.forking import graft_command
from tests.support.terminals import Terminal

EVIL = "a\x1b[2Jb\x1b]0;owned\x07c\x9b31md\u202eeli\u2066f\u200e\rover\u2028g\x7fh\ufdd0i\ufdef"
HARM = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ufdd0-\ufdef]")
OURS = re.compile(r"\x1b\[(?:[0-9;]*m|\?25[lh]|[0-9]*A|2K|1?G)|\r\n|\r(?=\x1b\[2K)")

STEPS = f"""
EVIL = {EVIL!r}
def talk(text):
    print("said", text)
    return {{"text": EVIL, EVIL: 1}}
def fail():
    print(EVIL)
    raise ValueError(EVIL)
"""
FLOW = """
    graft = 1
    name = "evil"
    doc = "a flow"
    [params.text]
    type = "string"
    doc = "what it says \\u001b[2J \\u202e"
    [nodes.talk]
    python = "steps:talk"
    with = { text = "${ params.text }" }
    [nodes.fail]
    python = "steps:fail"
    tolerate = true
    [nodes.map]
    for_each = { "k\\u001b[2J\\u202e" = 1 }
    value = "${ item }"
    [nodes.bad]
    needs = ["talk", "fail"]
    run = "printf '\\\\033[2J\\\\302\\\\23331m\\\\342\\\\200\\\\256'; printf '\\\\033]0;x\\\\007' >&2; exit 3"
    [outputs]
    text = "${ talk.out }"
"""


@pytest.fixture
def flow(write: Any, tmp_path: Path) -> Path:
    write("steps.py", STEPS)
    write("flow.toml", FLOW.replace("    tolerate = true\n", ""))
    return tmp_path


def harm(seen: str) -> list[str]:
    return HARM.findall(OURS.sub("", seen))


@pytest.mark.release
def test_run_data_cannot_control_terminal(flow: Path) -> None:
    commands = [
        ("run", "flow.toml", "--help"),
        ("run", "flow.toml", "--text", EVIL, "--dry-run"),
        ("run", "flow.toml", "--text", EVIL),
        ("show", "last", "--all"),
        ("events", "last"),
        ("explain", "last", "fail"),
        ("logs", "last"),
        ("logs", "last", "--json"),
        ("show", "last", EVIL),
        ("check", f"no{EVIL}.toml"),
        ("run", "flow.toml", f"--{EVIL}"),
    ]
    for command in commands:
        with Terminal(*command, cwd=flow) as screen:
            screen.end()
        assert not harm(screen.seen), (command, screen.seen)
    with Terminal("logs", "last", "fail", cwd=flow) as screen:
        screen.end()
    assert "\\x1b[2J" in screen.seen


def test_redirected_output_is_sanitized_except_logs(flow: Path, graft: Any) -> None:
    result = graft("run", "flow.toml", "--text", EVIL)
    assert not harm(result.out + result.err)
    assert "ValueError: a\\x1b[2J" in result.err
    assert "\x1b[2J" in graft("logs", "last", "fail").out


@given(st.text())
def test_sanitized_text_has_no_control_characters(text: str) -> None:
    assert not HARM.search(sanitize(text))
    assert sanitize(sanitize(text)) == sanitize(text)
    assert plain_text(text) == text or HARM.search(text) or not text.isprintable()


@given(st.text(st.characters(blacklist_characters="\n")), st.text(st.characters(blacklist_characters="\n")))
def test_only_paint_can_emit_colour_codes(inside: str, around: str) -> None:
    text = sanitize(around) + Paint(True)(inside, "red", "bold") + sanitize(around)
    colored = sanitize(text)
    assert sanitize(text, color=False) == sanitize(around) + plain_text(inside) + sanitize(around)
    assert colored.count("\x1b") == (2 if inside else 0)
    assert re.sub(r"\x1b\[[0-9;]*m", "", colored) == sanitize(text, color=False)


@pytest.mark.release
@given(
    st.recursive(
        st.none() | st.integers() | st.text(), lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner)
    )
)
def test_escaped_json_round_trips(value: object) -> None:
    text = json.dumps(value, ensure_ascii=False)
    for ascii in (False, True):
        escaped = json_text(text, ascii=ascii)
        assert json.loads(escaped) == value
        assert not HARM.search(escaped)
        assert escaped.isascii() or not ascii


@pytest.mark.release
@pytest.mark.parametrize("encoding", ["latin-1", "utf-8", "C"])
def test_outputs_are_the_same_json_in_every_encoding(write: Any, tmp_path: Path, encoding: str) -> None:
    write("flow.toml", 'graft = 1\nname = "z"\n[nodes.a]\nvalue = "Zoë ✓ 🦊"\n[outputs]\na = "${ a.out }"')
    environment = {k: v for k, v in os.environ.items() if k not in ("PYTHONUTF8", "LC_ALL")}
    environment |= (
        {"LC_ALL": "C", "PYTHONCOERCECLOCALE": "0", "PYTHONUTF8": "0"}
        if encoding == "C"
        else {"PYTHONIOENCODING": encoding}
    )
    for options in ((), ("--json",)):
        command = [*graft_command(), "run", "flow.toml", *options]
        result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, timeout=60)
        assert result.returncode == 0, result.stderr
        last = json.loads(result.stdout.splitlines()[-1])
        assert (last["outputs"] if options else last) == {"a": "Zoë ✓ 🦊"}
        assert b"?" not in result.stdout


def test_unencodable_characters_are_escaped() -> None:
    stream = io.TextIOWrapper(io.BytesIO(), "latin-1", errors=terminal.ESCAPE)
    stream.write("Zoë ✓ 🦊")
    stream.flush()
    assert stream.buffer.getvalue() == b"Zo\xeb \\u2713 \\ud83e\\udd8a"


def test_all_output_goes_through_sanitizer() -> None:
    """`print`, `click.echo` and direct stream writes appear only at allowlisted call sites."""
    allowed = {
        ("terminal.py", "write"),
        ("entry.py", "print"),  # a fixed message for when nothing can be imported
        ("app.py", "echo"),  # the version string
        ("explain.py", "print"),  # built-in text rendered with Rich
    }
    uses = set()
    for file in Path(graft.cli.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(file.read_text())):
            if not isinstance(node, ast.Call):
                continue
            called = ast.unparse(node.func)
            name = called.rpartition(".")[2]
            if called in ("print", "click.echo", "echo", "click.secho") or re.fullmatch(
                r"sys\.std(out|err)\.(write|writelines)|Console\(\)\.print", called
            ):
                uses.add((file.name, name))
    assert uses <= allowed, uses - allowed
    assert allowed <= uses, "a place that is allowed and is not there any more"
