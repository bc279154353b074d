"""End-to-end tests of dynamically added steps."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

from tests.support.commands import Graft

FLOW = """
    [nodes.agent]
    python = "steps_that_add:agent"
    with = { next = "${ params.next }" }
    expands = true
    [nodes.go]
    when = false
    wait = "signal"
    [nodes.group]
    when = false
    [nodes.group.nodes.first]
    run = "echo $GRAFT_IDEMPOTENCY_KEY"
    [nodes.group.nodes.second]
    value = "${ first.out }"
    [nodes.say]
    when = false
    run = "echo $GRAFT_IDEMPOTENCY_KEY $WHAT"
    [nodes.last]
    value = "${ agent.out }"
    [params.next]
    type = "list[string]"
    [outputs]
    last = "${ last.out }"
"""
STEPS = """
    from graft import Next, NodeResult

    def agent(next: list[str]):
        return NodeResult({"asked": len(next)}, next_nodes=[call(each) for each in next])

    def call(name: str):
        return Next(name, with_={"WHAT": "${ text }"}, idempotency_key="order-7") if name == "say" else Next(name)
"""


def test_added_steps_survive_process_exit(graft: Graft, write: Callable[[str, str], Path]) -> None:
    write("steps_that_add.py", STEPS)
    flow = str(write("flow.toml", FLOW))
    first = graft("run", flow, "--id", "r", "--next", '["go", "group", "say"]')
    assert first.code == 3, first.err  # only the signal is outstanding, and there is no terminal
    shown = [json.loads(line) for line in graft("show", "r", "--json").out.splitlines()]
    steps = {record["path"]: record["status"] for record in shown if "path" in record}
    assert (steps["agent"], steps["agent/go"], steps["agent/group/second"]) == ("running", "waiting", "succeeded")
    assert "graft signal r go" in graft("explain", "r", "agent/go").out
    assert "r:agent/group/first" in graft("logs", "r", "agent/group/first").out
    assert "order-7 ${ text }" in graft("logs", "r", "agent/say").out
    assert graft("explain", "r").code == graft("graph", "--run", "r").code == 0
    result = graft("signal", "r", "go")  # the run resumes in this process
    assert (result.code, json.loads(result.out)) == (0, {"last": {"asked": 3}}), result.err


def test_unknown_next_node_fails(graft: Graft, write: Callable[[str, str], Path]) -> None:
    write("steps_that_add.py", STEPS)
    flow = str(write("flow.toml", FLOW))
    result = graft("run", flow, "--next", '["grup"]')
    assert result.code == 1
    assert "unknown next node `grup`" in result.err
    assert "did you mean `group`?" in result.err
