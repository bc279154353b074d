"""Commands whose run needs a concurrency key that an unfinished run holds."""

from __future__ import annotations

from typing import Any

import pytest

from graft.api import exit_codes
from tests.support.commands import Graft

# The first run stops at its approval, and is interrupted while its group holds the key.
GROUP = """
[nodes.deploy]
concurrency = { limit = 1 }
nodes.review = { wait = "approval" }
"""
# The items after the first wait for a key that their own run holds.
NESTED = """
[nodes.regions]
for_each = [1, 2]
concurrency = { key = "${ run.id }", limit = 1 }
[nodes.regions.nodes.deploy]
concurrency = { limit = 1 }
nodes.review = { wait = "approval" }
"""
ASYNC = """
import graft

@graft.flow(concurrency={"limit": 1})
async def deploy():
    await graft.signal("go")

@graft.flow
async def calls():
    await deploy()

@graft.flow
async def starts():
    await graft.arun(calls)
"""


@pytest.mark.parametrize("text", [GROUP, NESTED], ids=["group", "nested"])
def test_a_run_stops_behind_an_interrupted_run_once_the_rest_is_done(graft: Graft, write: Any, text: str) -> None:
    write("flow.toml", '[nodes.build]\nrun = "true"\n' + text)
    assert graft("run", "flow.toml", "--id", "first").code == exit_codes.WAITING

    code, _, err = graft("run", "flow.toml", "--id", "second", "--quiet")
    assert code == exit_codes.WAITING
    assert "run first is paused: resume or cancel it" in err.partition("flow waiting")[2]
    assert "graft resume second" in err
    assert "✓ build" in graft("show", "second").out

    graft("cancel", "first")
    assert "graft approve" in graft("resume", "second").err


@pytest.mark.parametrize("flow", ["calls", "starts"])
def test_the_call_of_an_async_flow_stops_behind_an_interrupted_run(graft: Graft, write: Any, flow: str) -> None:
    write("keyed_flows.py", ASYNC)
    assert graft("run", "keyed_flows.py:deploy", "--id", "first").code == exit_codes.WAITING

    code, _, err = graft("run", f"keyed_flows.py:{flow}", "--id", "second")
    assert code == exit_codes.WAITING
    assert "run first is paused: resume or cancel it" in err.partition(f"{flow} waiting")[2]
