"""The warning about a misspelled key in the signal of a DAG."""

from __future__ import annotations

from typing import Any

import pytest

from graft.api import exit_codes
from tests.support.commands import Graft

FLOW = """
nodes.first = { wait = "signal", returns = { dry_run = "bool?" } }
nodes.second = { wait = "signal", returns = { dry_run = "bool?" }, needs = ["first"] }
"""
MISSPELLED = '{"dryrun": true}'
WARNING = "the message has a key that is ignored: unknown field `dryrun`; did you mean `dry_run`?"


@pytest.fixture(autouse=True)
def waiting_run(graft: Graft, write: Any, plain_environment: None) -> None:
    write("flow.toml", FLOW)
    assert graft("run", "flow.toml", "--id", "r").code == exit_codes.WAITING


@pytest.mark.parametrize("options", [(), ("--json",)])
@pytest.mark.parametrize("name", ["first", "second"], ids=["awaited", "buffered"])
def test_the_sender_is_warned(graft: Graft, name: str, options: tuple[str, ...]) -> None:
    assert f"sent {name} to r\nwarning: {WARNING}\n" in graft("signal", "r", name, MISSPELLED, *options).err


def test_the_summary_names_the_step_that_got_it_from_another_sender(graft: Graft) -> None:
    graft("signal", "r", "first", MISSPELLED)
    code, _, err = graft("signal", "r", "second", '{"dry_run": true}')
    assert code == exit_codes.SUCCEEDED
    assert [line.strip() for line in err.splitlines() if "warning" in line] == [f"warning: first: {WARNING}"]
