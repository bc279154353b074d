"""Without a quorum, reads fail and suggest `--stale`, which shows the member's local state."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from graft.api.membership import MemberView
from graft.errors import NoQuorum
from graft.transport.proto import graft_pb2 as pb
from tests.cli.cluster.test_operator_commands import Cluster
from tests.support.background import background_server
from tests.support.commands import Graft

FLOW = """
graft = 1
name = "say"
[nodes.a]
run = "echo hello | tee kept.txt"
artifacts = ["kept.txt"]
"""
WRITES = ("Start", "Act")
READS = ("Get", "Summary", "List", "Events", "Artifacts", "Members")
STREAMS = ("Watch", "Logs")

READING = [
    ("runs",),
    ("show", "r"),
    ("events", "r"),
    ("events", "r", "-f"),
    ("logs", "r"),
    ("logs", "r", "-f"),
    ("explain", "r"),
    ("artifacts", "r"),
]


def in_a_minority(name: str, handler: Any) -> Any:
    """Wrap a handler to simulate losing quorum after the run starts."""

    async def unary(request: Any, caller: Any) -> Any:
        if name != "Start" and getattr(request, "read", pb.LINEARIZABLE) != pb.STALE:
            raise NoQuorum("there is no quorum", hint="a majority has to be up")
        return await handler(request, caller)

    async def stream(request: Any, caller: Any) -> Any:
        if request.read != pb.STALE:
            raise NoQuorum("there is no quorum", hint="a majority has to be up")
        async for response in handler(request, caller):
            yield response

    return stream if name in STREAMS else unary if name in (*WRITES, *READS) else handler


class Alone(Cluster):
    async def members(self, *, stale: bool = False) -> tuple[MemberView, ...]:
        return (MemberView("n1", 1, "voter", "h:1", True),)


@pytest.fixture(scope="module")
def minority(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = tmp_path_factory.mktemp("minority")
    with background_server(directory, wrap=in_a_minority, membership=Alone()) as address:
        yield address


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch, write: Any) -> None:
    monkeypatch.setattr("graft.use_cases.connections.location.RETRY_SECONDS", 0.0)
    write("say.toml", FLOW)


@pytest.fixture
def at(graft: Graft, minority: str) -> tuple[str, str]:
    """Return the options for a server with a finished run `r` and no quorum."""
    graft("run", "say.toml", "--id", "r", "--detach", "--server", minority)
    graft("events", "r", "-f", "--stale", "--server", minority)
    return ("--server", minority)


@pytest.mark.parametrize("arguments", [*READING, ("member", "ls")], ids=" ".join)
def test_default_read_reports_no_quorum_and_suggests_stale(
    graft: Graft, at: tuple[str, str], arguments: tuple[str, ...]
) -> None:
    result = graft(*arguments, *at)
    assert (result.code, result.out) == (6, "")
    assert result.err == (
        "error: there is no quorum\n  a majority has to be up\n"
        "  use `--stale` to read one member's state, which may be out of date\n"
    )


def test_write_does_not_suggest_stale(graft: Graft, at: tuple[str, str]) -> None:
    result = graft("cancel", "r", *at)
    assert result.code == 6
    assert "there is no quorum" in result.err
    assert "--stale" not in result.err


@pytest.mark.parametrize(
    ("arguments", "shown"),
    [
        (command, word)
        for command, word in zip(
            READING,
            ("r  ", "✓ say", "succeeded", "succeeded", "hello", "hello", "r succeeded", "kept.txt"),
            strict=True,
        )
    ]
    + [(("member", "ls"), "n1")],
    ids=lambda value: value if isinstance(value, str) else " ".join(value),
)
def test_stale_read_succeeds_with_warning(
    graft: Graft, at: tuple[str, str], arguments: tuple[str, ...], shown: str
) -> None:
    result = graft(*arguments, "--stale", *at)
    assert result.code == 0
    assert shown in result.out
    assert result.err == f"read from the member at {at[1]}; may be out of date (--stale)\n"


@pytest.mark.parametrize("arguments", [*READING, ("member", "ls")], ids=" ".join)
def test_stale_read_is_marked_in_json(graft: Graft, at: tuple[str, str], arguments: tuple[str, ...]) -> None:
    result = graft(*arguments, "--stale", "--json", *at)
    assert (result.code, result.err) == (0, "")
    records = [json.loads(line) for line in result.out.splitlines()]
    assert records
    assert {record["stale"] for record in records} == {True}


def test_quorum_read_is_not_marked_stale(graft: Graft, tmp_path: Any) -> None:
    with background_server(tmp_path / "server") as address:
        at = ("--server", address)
        graft("run", "say.toml", "--id", "r", *at)
        for arguments in READING:
            result = graft(*arguments, "--json", *at)
            assert {json.loads(line)["stale"] for line in result.out.splitlines()} == {False}, arguments
            assert "may be out of date" not in graft(*arguments, *at).err


def test_stale_requires_server(graft: Graft) -> None:
    graft("run", "say.toml", "--id", "r")
    for arguments in READING:
        result = graft(*arguments, "--stale")
        assert (result.code, result.out) == (2, "")
        assert result.err == (
            "error: --stale requires --server\n  a data directory is always read directly, so omit --stale\n"
        )
    assert json.loads(graft("runs", "--json").out)["stale"] is False
