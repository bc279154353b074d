"""Validation of `queue_timeout` and `heartbeat`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from graft.errors import InvalidFlow
from graft_dsl import compile_text

TASKS = {
    "run": "run = 'true'",
    "exec": "exec = ['true']",
    "python": "python = 'os:getcwd'",
    "http": "http = 'http://localhost'",
}


def compiled(text: str) -> tuple[dict[str, tuple[int | None, int | None]], list[str]]:
    """Return each node's (queue_timeout, heartbeat) in ms, and the warnings."""
    compiled = compile_text(f"graft = 1\nname = 'x'\n{text}", base=Path(__file__).parent)
    limits = {node.name: (node.queue_timeout_ms, node.heartbeat_ms) for node in compiled.plan.root.nodes}
    return limits, [f"{warning.code} {warning.message}" for warning in compiled.warnings]


def refused(text: str) -> list[str]:
    with pytest.raises(InvalidFlow) as caught:
        compiled(text)
    diagnostics: Any = caught.value.diagnostics
    return [f"{diagnostic.code} {diagnostic.message}" for diagnostic in diagnostics]


@pytest.mark.parametrize("kind", TASKS)
def test_task_nodes_accept_the_timeouts_they_support(kind: str) -> None:
    assert compiled(f"[nodes.a]\n{TASKS[kind]}\nqueue_timeout = '1m30s'")[0] == {"a": (90_000, None)}
    if kind == "http":
        assert refused(f"[nodes.a]\n{TASKS[kind]}\nheartbeat = '1s'") == [
            "GR022 `heartbeat` cannot be used on an `http` node"
        ]
    else:
        assert compiled(f"[nodes.a]\n{TASKS[kind]}\nheartbeat = '1s'")[0] == {"a": (None, 1000)}


@pytest.mark.parametrize("key", ["queue_timeout", "heartbeat"])
@pytest.mark.parametrize("kind", ["value = 1", "sleep = '1s'", "fail = 'no'", "nodes.b.value = 1"])
def test_other_nodes_reject_the_timeouts(key: str, kind: str) -> None:
    (message,) = refused(f"[nodes.a]\n{kind}\n{key} = '1s'")
    assert message.startswith(f"GR022 `{key}` cannot be used on a ")


@pytest.mark.parametrize("key", ["queue_timeout", "heartbeat"])
@pytest.mark.parametrize("value", ["30", "'0s'", "'soon'", "true", "'-1s'", "['1s']"])
def test_value_must_be_a_duration(key: str, value: str) -> None:
    (message,) = refused(f"[nodes.a]\nrun = 'true'\n{key} = {value}")
    assert key in message or "duration" in message


def test_defaults_apply_only_to_supporting_kinds() -> None:
    nodes = "".join(f"[nodes.a_{kind}]\n{text}\n" for kind, text in TASKS.items())
    diagnostics, _ = compiled(f"[defaults]\nheartbeat = '5s'\nqueue_timeout = '1m'\n{nodes}")
    assert diagnostics == {f"a_{kind}": (60_000, None if kind == "http" else 5000) for kind in TASKS}


def test_ineffective_timeout_warns() -> None:
    _, warnings = compiled("[nodes.a]\nrun = 'true'\nheartbeat = '2m'\ntimeout = '1m'")
    assert warnings == ["GR212 2m is longer than the step's own `timeout`, 1m"]
    _, warnings = compiled("[nodes.a]\nrun = 'true'\nqueue_timeout = '2m'\ntotal_timeout = '1m'")
    assert warnings == ["GR212 2m is longer than the step's own `total_timeout`, 1m"]
    assert compiled("[nodes.a]\nrun = 'true'\nqueue_timeout = '2m'\ntimeout = '1m'\nheartbeat = '10s'")[1] == []


def test_heartbeat_pattern_without_a_heartbeat_warns() -> None:
    retry = "retry = { on = ['heartbeat'] }"
    _, warnings = compiled(f"[nodes.a]\nrun = 'true'\n{retry}")
    assert warnings == ["GR210 `heartbeat` never matches: the node has no `heartbeat`"]
    assert compiled(f"[nodes.a]\nrun = 'true'\nheartbeat = '1s'\n{retry}")[1] == []
