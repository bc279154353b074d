"""`graft config`: output and exit codes."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest
import tomli

from tests.support.commands import Graft

Write = Callable[[str, str], Path]


@pytest.fixture(autouse=True)
def no_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("GRAFT_CONFIG", raising=False)


def test_show_is_toml_with_origins(graft: Graft, write: Write, monkeypatch: pytest.MonkeyPatch) -> None:
    write("g.toml", "[transport]\nlisten_port = 1\n")
    monkeypatch.setenv("GRAFT_TRANSPORT__MAX_CALLS", "7")
    result = graft("config", "show", "--config", "g.toml", "--origin")
    assert result.code == 0
    assert tomli.loads(result.out)["transport"]["listen_port"] == 1
    lines = {line.partition(" = ")[0]: line.partition("  # ")[2] for line in result.out.splitlines()}
    assert (lines["listen_port"], lines["max_calls"], lines["listen_host"]) == (
        "g.toml:2",
        "GRAFT_TRANSPORT__MAX_CALLS",
        "default",
    )


def test_config_path_from_environment(graft: Graft, write: Write, monkeypatch: pytest.MonkeyPatch) -> None:
    write("g.json", '{"node_id": "n1"}')
    monkeypatch.setenv("GRAFT_CONFIG", "g.json")
    assert json.loads(graft("config", "show", "--json").out)["node_id"] == "n1"
    shown = json.loads(graft("config", "show", "--json", "--origin").out)
    assert shown["origins"]["node_id"] == "g.json:1"


def test_no_secret_is_printed(graft: Graft, write: Write, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GRAFT_SECURITY__KEY_PASSWORD", "hunter2")
    write("g.toml", "[security]\nplaintext = 'hunter2'\n")
    for argv in (("show",), ("show", "--origin", "--json")):
        result = graft("config", *argv)
        assert result.code == 0
        assert "hunter2" not in result.out + result.err
        assert "********" in result.out


def test_check_reports_settings_required_by_serve(graft: Graft, write: Write) -> None:
    write("g.toml", "node_id = 'a'\n")
    result = graft("config", "check", "g.toml")
    assert (result.code, result.out.startswith("g.toml: valid, but `graft serve` needs additional")) == (0, True)
    assert "`graft serve` also requires: `security.cert_file`" in result.err


def test_check_reports_every_problem(graft: Graft, write: Write, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GRAFT_TRANSPORT__MAX_CALLS", "not looked at")
    monkeypatch.setenv("ZONE", "eu")
    write("g.toml", "[engine]\nleese = '5s'\n\n[transport]\nmax_calls = 'x'\n[resources]\nzone = 'env:ZONE'\n")
    result = graft("config", "check", "g.toml")
    assert result.code == 2
    assert result.out == ""
    assert "g.toml:2: `engine.leese`: unknown setting (did you mean `engine.lease`?)" in result.err
    assert "g.toml:5: `transport.max_calls`: expected int, got 'x'" in result.err
    assert "2 problems" in result.err


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            "[discovery]\nkind = 'consul'\n",
            "g.toml:2: `discovery.kind`: unknown discovery method `consul` (expected one of auto,",
        ),
        ("[resources.slots]\nrun = 1\nshell = 2\n", "g.toml:3: `resources.slots.shell`: expected a node kind that"),
    ],
)
def test_check_rejects_unknown_kinds(graft: Graft, write: Write, text: str, message: str) -> None:
    write("g.toml", text)
    result = graft("config", "check", "g.toml")
    assert (result.code, result.out) == (2, "")
    assert message in result.err


def test_check_reports_different_error_types_together(graft: Graft, write: Write) -> None:
    text = "[engine]\nleese = '5s'\n[discovery]\nkind = 'consul'\nfounders = ['a', 'a']\n"
    write("g.toml", text + "[resources]\nworker_user = 'no-such-user'\nslots = { shell = 2 }\n")
    result = graft("config", "check", "g.toml")
    assert (result.code, result.out) == (2, "")
    for key in (
        "engine.leese",
        "discovery.kind",
        "discovery.founders",
        "resources.worker_user",
        "resources.slots.shell",
    ):
        assert f"`{key}`: " in result.err
    assert "5 problems" in result.err


def test_terminal_escapes_are_sanitized(graft: Graft, write: Write) -> None:
    write("g.toml", '"\\u001b[2J" = 1\n[resources]\nzone = "\\u001b[2J"\n')
    result = graft("config", "check", "g.toml")
    assert result.code == 2
    assert "\x1b" not in result.out + result.err


MEMBER = """node_id = "{name}"
service_name = "{cluster}"
[security]
ca_file = "certs/ca.crt"
cert_file = "certs/graft-1.crt"
key_file = "certs/graft-1.key"
"""


@pytest.mark.parametrize(
    ("name", "cluster", "code", "message"),
    [
        ("graft-1", "orders", 0, ""),
        ("graft-2", "orders", 2, "certs/graft-1.crt identifies graft://orders/member/graft-1, expected graft-2"),
        ("graft-1", "order", 2, "certs/graft-1.crt identifies graft://orders/member/graft-1, expected order"),
    ],
)
def test_check_validates_certificates(
    graft: Graft, write: Write, name: str, cluster: str, code: int, message: str
) -> None:
    write("g.toml", MEMBER.format(name=name, cluster=cluster))
    result = graft("config", "check", "g.toml")
    assert result.code == 2
    assert "certs/ca.crt: No such file or directory" in result.err or "certs/graft-1.crt: No such file" in result.err
    assert graft("config", "check", "g.toml", "--no-certs").code == 0
    assert graft("certs", "dev", "certs", "--cluster", "orders", "--member", "graft-1").code == 0
    result = graft("config", "check", "g.toml")
    assert (result.code, message in result.err) == (code, True)
    assert result.out == ("" if code else "g.toml: ok\n")


def test_check_skips_identity_comparison_for_unset_names(graft: Graft, write: Write) -> None:
    """`node_id` may come from the environment when several members share a file."""
    write("g.toml", "\n".join(MEMBER.splitlines()[2:]))
    assert graft("certs", "dev", "certs", "--cluster", "orders", "--member", "graft-1").code == 0
    assert graft("config", "check", "g.toml").code == 0
