"""Secrets reach only the steps that use them. The tests search all output and stored files for leaks."""

from __future__ import annotations

import base64
import json
from pathlib import Path
from typing import Any

import pytest

SECRET = "hunter2-Tr0ub4dor"
FLOW = """
    graft = 1
    name = "pay"
    [params.token]
    type = "string"
    secret = true
    [params.deep]
    type = "any"
    secret = true
    default = ""
    [secrets]
    KEY = { env = "PAY_KEY" }
    [nodes.use]
    run = 'test "$T" = "$WANTED_T" && test "$K" = "$PAY_KEY" && echo "$T $K" && echo "$T" | base64 >&2'
    env = { T = "${ params.token }", K = "${ secrets.KEY }" }
    [nodes.computed]
    value = { token = "Bearer ${ params.token }", deep = "${ params.deep }" }
    [nodes.items]
    for_each = ["x", "y"]
    run = 'echo "$I"'
    env = { I = "${ item }${ params.token }" }
    [nodes.refused_items]
    for_each = ["${ params.token }", "x"]
    value = 1
    on_failure = "continue"
    [nodes.below]
    flow = "below.toml"
    with = { key = "k:${ params.token }", open = "o" }
    [nodes.refused_param]
    flow = "below.toml"
    with = { key = "k", open = "o:${ params.token }" }
    on_failure = "continue"
    [nodes.bad]
    needs = ["told"]
    join = "all_done"
    fail = "refused ${ params.token }"
    [nodes.told]
    needs = ["use", "computed", "items", "below"]
    on_failure = "continue"
    python = "steps:raises"
    with = { token = "${ params.token }" }
    retry = { attempts = 2, initial = "1ms" }
    [finally.note]
    value = "${ run.error }"
"""
BELOW = """
    graft = 1
    name = "below"
    [params.key]
    type = "string"
    secret = true
    [params.open]
    type = "string"
    [nodes.s]
    run = 'test "$K" = "k:$WANTED_T"; echo "$O$K"'
    env = { K = "${ params.key }", O = "${ params.open }" }
"""
STEPS = "def raises(token):\n    raise ValueError(f'no {token}') from KeyError(token)\n"


@pytest.fixture
def flow(write: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("PAY_KEY", "declared-" + SECRET)
    monkeypatch.setenv("WANTED_T", SECRET)
    write("flow.toml", FLOW)
    write("below.toml", BELOW)
    write("steps.py", STEPS)
    return tmp_path


def hidden_forms() -> list[bytes]:
    return [
        SECRET.encode(),
        SECRET[:12].encode(),
        base64.b64encode(SECRET.encode())[:16],
        SECRET.encode().hex().encode(),
    ]


def test_secrets_do_not_leak_to_output_or_files(flow: Path, graft: Any) -> None:
    shown = [graft("run", "flow.toml", "--token", SECRET, "--deep", json.dumps({"a": [SECRET]}), "--id", "p1")]
    assert shown[0].code == 1
    for command in ("show", "events", "logs", "explain", "retry"):
        shown.append(graft(command, "p1"))
        if command not in ("explain", "retry"):
            shown.append(graft(command, "p1", "--json"))
    shown.append(graft("run", "flow.toml", "--token", SECRET, "--json", "--id", "p2"))
    shown.append(graft("run", "flow.toml", "--token", SECRET, "--dry-run"))
    shown.append(graft("explain", "p1", "told"))
    for result in shown:
        for form in hidden_forms():
            assert form not in (result.out + result.err).encode(), result
    files = [path for path in flow.rglob("*") if path.is_file()]
    assert {"data.mdb", "lock", "use.log"} <= {path.name for path in files}
    for path in files:
        for form in hidden_forms():
            assert form not in path.read_bytes(), path
    steps = {step["path"]: step for step in map(json.loads, graft("show", "p1", "--json").out.splitlines()[1:])}
    for step in ("use", "computed", "below", "items"):
        assert steps[step]["status"] == "succeeded", steps[step]
    assert graft("logs", "p1", "below/s").out.startswith("o***\n")


def test_errors_do_not_leak_prefix_of_long_secret(
    write: Any, tmp_path: Path, graft: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    parts = [f"{index:02}-{'qxzjvkwy'[index % 8]}{index * 7919:07}" for index in range(40)]  # all distinct
    monkeypatch.setenv("LONG_KEY", "".join(parts))
    write(
        "sub.toml",
        'graft = 1\nparams.day = { type = "date" }\nparams.id = { type = "string", pattern = "x+" }\nnodes.a.value = 1',
    )
    write(
        "flow.toml",
        """
        graft = 1
        [params.token]
        type = "string"
        secret = true
        [secrets]
        KEY = { env = "LONG_KEY" }
        [nodes.number]
        value = "${ int(params.token) }"
        on_failure = "continue"
        [nodes.moment]
        until = "${ params.token }"
        on_failure = "continue"
        [nodes.sub]
        flow = "sub.toml"
        with = { day = "${ params.token }", id = "${ params.token }" }
        on_failure = "continue"
        [nodes.said]
        fail = "${ params.token } and ${ params.token }"
        on_failure = "continue"
        [nodes.result]
        run = "echo \\"$K\\""
        env = { K = "'${ secrets.KEY }'" }
        on_failure = "continue"
        [nodes.typed]
        run = 'echo "[\\"$K\\"]"'
        env = { K = "${ secrets.KEY }" }
        output = "json"
        returns = "list[date]"
        on_failure = "continue"
        [nodes.keyed]
        run = "true"
        concurrency = { key = "${ params.token }" }
        """,
    )
    write("given.json", json.dumps({"token": "".join(parts)}))
    shown = [graft("run", "flow.toml", "--params-file", "given.json", "--id", "r")]
    assert shown[0].code == 0, shown[0].err
    shown += [graft(*command) for command in (("show", "r", "--json"), ("events", "r"), ("explain", "r"))]
    (tmp_path / "given.json").unlink()
    written = [path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()]
    for text in [(result.out + result.err).encode() for result in shown] + written:
        assert [part for part in parts if part.encode() in text] == []
    steps = {step["path"]: step["status"] for step in map(json.loads, shown[1].out.splitlines()[1:])}
    assert [name for name, status in steps.items() if status == "succeeded"] == ["result", "keyed"]


def test_outputs_and_results_are_redacted(write: Any, flow: Path, graft: Any) -> None:
    write(
        "out.toml",
        """
        graft = 1
        [params.token]
        type = "string"
        secret = true
        [nodes.a]
        run = 'echo "{\\"t\\": \\"$T\\"}"'
        env = { T = "${ params.token }" }
        output = "json"
        [outputs]
        b = "<${ params.token }>"
        """,
    )
    assert json.loads(graft("run", "out.toml", "--token", SECRET, "--id", "r").out) == {"b": "<***>"}
    assert '"t": "***"' in graft("show", "r", "a").out
    assert json.loads(graft("run", "out.toml", "--token", SECRET, "--ephemeral").out) == {"b": "<***>"}


@pytest.mark.release
def test_start_with_same_secret_is_idempotent(flow: Path, graft: Any) -> None:
    first = graft("run", "flow.toml", "--token", SECRET, "--id", "p1")
    assert graft("run", "flow.toml", "--token", SECRET, "--id", "p1").code == first.code
    other = graft("run", "flow.toml", "--token", "another-value", "--id", "p1")
    assert other.code == 2
    assert "or different params" in other.err


def test_data_directory_is_gitignored_and_key_is_private(flow: Path, graft: Any) -> None:
    graft("run", "flow.toml", "--token", SECRET)
    assert (flow / ".graft" / ".gitignore").read_text() == "*\n"
    assert (flow / ".graft" / "secrets.key").stat().st_mode & 0o077 == 0
    lock = json.loads((flow / ".graft" / "lock").read_text())
    assert SECRET not in lock["command"]


def test_missing_encryption_key_is_reported(flow: Path, graft: Any) -> None:
    graft("run", "flow.toml", "--token", SECRET, "--id", "p1")
    (flow / ".graft" / "secrets.key").unlink()
    result = graft("retry", "p1")
    assert "cannot decrypt a secret param on this worker" in result.err
    assert "secrets.key" in result.err


@pytest.mark.parametrize("secret", ["m", "true", "abc"])
def test_unredactable_secret_warns_and_leaves_messages_intact(
    write: Any, tmp_path: Path, graft: Any, monkeypatch: pytest.MonkeyPatch, secret: str
) -> None:
    write(
        "short.toml",
        """
        graft = 1
        [params.pin]
        type = "string"
        secret = true
        [secrets]
        KEY = { env = "SHORT_KEY" }
        [nodes.bad]
        run = 'echo "$P"; exit 3'
        env = { P = "${ params.pin }" }
        """,
    )
    monkeypatch.setenv("SHORT_KEY", secret)
    result = graft("run", "short.toml", "--pin", secret)
    assert result.err.count("warning: ") == 2, result.err
    assert "warning: the secret KEY " in result.err
    assert "warning: the secret param pin " in result.err
    assert "exit.3: the command exited with 3" in result.err
    checked = graft("check", "short.toml")
    assert checked.code == 0
    assert "the secret KEY" in checked.err
    monkeypatch.setenv("SHORT_KEY", "long enough")
    assert "not be redacted" not in graft("run", "short.toml", "--pin", "1234567").err
