"""`graft diff`: differences between two plans, in flow file terms."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.commands import Graft

OLD = """
    name    = "shop"
    timeout = "1h"
    params.count = { type = "int", default = 3 }
    [nodes.fetch]
    run     = "make order"
    env     = { ID = "${ params.count }", BASE = "x" }
    timeout = "5s"
    retry   = {}
    [nodes.old]
    run = "make old"
    [nodes.ship.nodes.label]
    run = "make label"
"""
NEW = """
    # another comment
    name    = "shop"
    timeout = "90m"
    params.count = { type = "int", default = 4 }
    [nodes.ship.nodes.label]
    run  = "make label"
    when = "params.count > 3"
    [nodes.fetch]
    run     = "make order"
    env     = { ID = "${ params.count + 1 }", BASE = "x" }
    retry   = { attempts = 5 }
    [nodes.tell]
    run   = "make noise"
    needs = ["fetch"]
"""


@pytest.fixture
def both(write: Callable[[str, str], Path]) -> None:
    write("old.toml", OLD)
    write("new.toml", NEW)


@pytest.mark.usefixtures("both")
def test_changes_are_grouped_by_node(graft: Graft) -> None:
    result = graft("diff", "old.toml", "new.toml")
    assert (result.code, result.err) == (0, "")
    assert result.out.splitlines() == [
        "~ the flow",
        "    params.count.default  3 → 4",
        "    timeout               1h → 90m",
        "~ ship/label",
        "    when  none → params.count > 3",
        "~ fetch",
        "    env.ID          params.count → params.count + 1",
        "    retry.attempts  3 → 5",
        "    timeout         5s → none",
        "+ tell  run  make noise",
        "- old  run",
    ]


@pytest.mark.usefixtures("both")
def test_json_output(graft: Graft) -> None:
    records = [json.loads(line) for line in graft("diff", "old.toml", "new.toml", "--json").out.splitlines()]
    label = {"when": {"from": None, "to": "params.count > 3"}}
    assert {"type": "node", "path": "ship/label", "change": "changed", "facts": label} in records
    assert [record["change"] for record in records] == ["changed", "changed", "changed", "added", "removed"]


def test_diff_between_run_and_flow(graft: Graft, write: Callable[[str, str], Path]) -> None:
    flow = write("flow.toml", "[nodes.a]\nvalue = 1\n")
    assert graft("run", "flow.toml").code == 0
    assert graft("diff", "--run", "last", "flow.toml").err == "the plans are the same\n"
    flow.write_text("[nodes.a]\nvalue = 2\n")
    changed = graft("diff", "--run", "last", "flow.toml")
    assert changed.out == "~ a\n    value  1 → 2\n"
    assert changed.err.endswith(" would do this to the run:\n  runs again: a (it has changed)\n")
    records = [json.loads(line) for line in graft("diff", "--run", "last", "flow.toml", "--json").out.splitlines()]
    assert records[-1] == {"type": "fate", "path": "a", "fate": "rerun", "why": "it has changed"}
    assert graft("diff", "flow.toml").code == 2


def test_diff_covers_hooks_state_and_cache_keys(graft: Graft, write: Callable[[str, str], Path]) -> None:
    """Cache keys mix keywords and expressions. Hooks appear under `on`, as in a flow file."""
    flow = """
        name = "shop"
        params.day = { default = "x" }
        state.n = { type = "int", reduce = "%s", default = 1 }
        on.failure = { run = "%s" }
        [nodes.a]
        run = "true"
        cache = { key = ["code", "${ params.day%s }", "file:*.csv"], ttl = "1d" }
    """
    write("old.toml", flow % ("add", "one", ""))
    write("new.toml", flow % ("max", "two", " + 'y'"))
    result = graft("diff", "old.toml", "new.toml")
    assert (result.code, result.err) == (0, "")
    assert [line.split(maxsplit=1) for line in result.out.splitlines()] == [
        ["~", "the flow"],
        ["on.failure.command", "one → two"],
        ["state.n.reduce", "add → max"],
        ["~", "a"],
        ["cache.key", "code, ${ params.day }, file:*.csv → code, ${ params.day + 'y' }, file:*.csv"],
    ]
