"""`graft signal` and `graft request` refuse a message with a misspelled key."""

from __future__ import annotations

from typing import Any

import pytest

from graft.api import exit_codes
from tests.support.commands import Graft

FLOW = """
name = "gates"
nodes.first = { wait = "signal", returns = { dry_run = "bool?" } }
nodes.second = { wait = "signal", returns = { dry_run = "bool?" }, needs = ["first"] }
"""
MISSPELLED = '{"dryrun": true}'
PROBLEM = "unknown field `dryrun`; did you mean `dry_run`?"


@pytest.fixture(autouse=True)
def waiting_run(graft: Graft, write: Any, plain_environment: None) -> None:
    write("flow.toml", FLOW)
    assert graft("run", "flow.toml", "--id", "r").code == exit_codes.WAITING


@pytest.mark.parametrize("name", ["first", "second"], ids=["awaited", "buffered"])
def test_the_command_refuses_it_and_sends_nothing(graft: Graft, name: str) -> None:
    result = graft("signal", "r", name, MISSPELLED)
    assert (result.code, f"invalid data for signal {name}: {PROBLEM}" in result.err) == (2, True), result.err
    assert graft("signal", "r", "first", "{}").code == exit_codes.WAITING


@pytest.mark.parametrize("data", ['{"comment": "hi"}', '{"dryrun": 1, "dry_run": null}'])
def test_other_unknown_keys_are_ignored(graft: Graft, data: str) -> None:
    assert "sent first to r" in graft("signal", "r", "first", data).err


def test_no_run_is_started_with_it(graft: Graft) -> None:
    assert graft("deploy", "flow.toml").code == 0
    for run in ("new", "@new"):
        assert PROBLEM in graft("signal", run, "first", MISSPELLED, "--start", "gates").err
    assert "new" not in graft("runs").out


@pytest.mark.parametrize(
    ("command", "wait"),
    [("signal", 'graft.signal("refund", returns=Refund)'), ("request", 'anext(graft.requests("refund", Refund))')],
)
def test_the_class_of_an_async_flow_counts(graft: Graft, write: Any, command: str, wait: str) -> None:
    write(
        "refunds.py",
        f"""
        from dataclasses import dataclass
        import graft

        @dataclass
        class Refund:
            dry_run: bool = False

        @graft.flow
        async def refunds() -> None:
            await {wait}
        """,
    )
    assert graft("run", "refunds.py", "--id", "a").code == exit_codes.WAITING
    assert f"invalid data for {command} refund: {PROBLEM}" in graft(command, "a", "refund", MISSPELLED).err
