"""Steps that add nodes to their run, and validation of those nodes."""

from __future__ import annotations

from typing import Any

import pytest

from graft.plan import Plan
from graft.plan.actions import PythonAction
from graft.plan.added_nodes import NextNode, read_added
from graft.worker.assignment import Outcome
from tests.support.attempts import Bench, const, everywhere, everywhere_in_ci

STEPS = """
from datetime import timedelta
from graft import Next, NodeResult

def ask(delay="0s"):
    return NodeResult("fine", next_nodes=[Next("search", with_={"day": [1, None]}, delay=delay, idempotency_key="k")])

async def graph(nodes):
    return NodeResult("fine", nodes=nodes)

def both():
    return NodeResult(1, next_nodes=[Next("a")], nodes={"a": {"run": "true"}})
"""


async def do(bench: Bench, name: str, expands: bool = True, **given: Any) -> Outcome:
    (bench.base / "steps.py").write_text(STEPS)
    return await bench.do(PythonAction(f"steps:{name}", const(given)), expands=expands)


@everywhere_in_ci
async def test_step_returns_next_nodes(bench: Bench) -> None:
    outcome = await do(bench, "ask", delay="2m")
    assert (outcome.value, outcome.error) == (b'"fine"', None)
    assert read_added(outcome.adds or b"") == (NextNode("search", {"day": [1, None]}, 120_000, key="k"),)


@everywhere
async def test_returned_graph_is_compiled_like_a_flow_file(bench: Bench) -> None:
    nodes = {"a": {"run": "echo 1"}, "b": {"python": "steps:graph", "with": {"nodes": "${ a.out }"}, "expands": True}}
    plan = read_added((await do(bench, "graph", nodes=nodes)).adds or b"")
    assert isinstance(plan, Plan)
    assert [(node.name, node.needs) for node in plan.root.nodes] == [("a", ()), ("b", ("a",))]


@pytest.mark.parametrize(
    ("name", "given", "title", "detail"),
    [
        ("graph", {"nodes": {"a": {"rn": "x"}}}, "the added nodes are invalid: ", " --> nodes added by step:"),
        ("both", {}, "the step returns both `next_nodes` and `nodes`", "return one of them"),
        ("ask", {"delay": "soon"}, "invalid delay for `search`: ", ""),
    ],
)
async def test_invalid_added_nodes_fail_the_step(bench: Bench, name: str, given: Any, title: str, detail: str) -> None:
    error = (await do(bench, name, **given)).error
    assert error is not None
    assert error.type == "output_schema"
    assert error.title.startswith(title)
    assert detail in error.detail


async def test_adding_nodes_requires_expands(bench: Bench) -> None:
    error = (await do(bench, "ask", expands=False)).error
    assert error is not None
    assert "`expands = true`" in error.detail
