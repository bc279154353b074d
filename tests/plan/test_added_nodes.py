"""Dynamically added nodes: copies of declared nodes, and embedded plans."""

from __future__ import annotations

import time

import pytest
from attrs import evolve

from graft.engine.graph import added_graph
from graft.expressions import evaluate
from graft.plan import Block, Node, Plan, encode
from graft.plan.actions import FlowAction, GroupAction, HttpAction, PythonAction, RunAction, SleepAction
from graft.plan.added_nodes import (
    GROUP,
    MAX_NODES,
    InvalidAddition,
    NextNode,
    embed_plan,
    encode_next,
    plan_of_next,
    read_added,
)

SEARCH = Node(
    "search",
    PythonAction("tools:search", ("dict", (("const", "url"), ("var", "params.url")), (("const", "q"), ("const", "a")))),
    needs=("first",),
    when=("const", False),
    timeout_ms=5,
)
INNER = Node("inner", RunAction("true"))
SUB = Node("sub", FlowAction(2))
PLAN = Plan(
    "flow",
    (
        Block("flow", "flow", (SEARCH, SUB)),
        Block("group", "unused", (INNER,)),
        Block("flow", "sub", (Node("group", GroupAction(3)),), directory="sub"),
        Block("group", "group", (INNER,)),
    ),
)


def copies(*requests: NextNode) -> Plan:
    nodes = {node.name: node for node in PLAN.root.nodes}
    return plan_of_next(PLAN.root, [(PLAN, nodes[request.name], request) for request in requests])


def test_copy_has_new_inputs_and_no_dependencies() -> None:
    (copy,) = copies(NextNode("search", {"q": "${ not read }"}, priority=3, key="k")).blocks[GROUP].nodes
    assert isinstance(copy.action, PythonAction)
    assert evaluate(copy.action.with_, {"params.url": "u"}.__getitem__) == {"url": "u", "q": "${ not read }"}
    assert copy == evolve(SEARCH, action=copy.action, needs=(), when=None, priority=("const", 3), key="k")


def test_copies_get_unique_names_and_are_deduplicated_by_key() -> None:
    made = copies(NextNode("search"), NextNode("search", key="k"), NextNode("search", key="k"), NextNode("search"))
    assert [node.name for node in made.blocks[GROUP].nodes] == ["search", "search-2", "search-3"]


def test_copying_the_maximum_number_of_nodes_is_fast() -> None:
    start = time.process_time()
    nodes = copies(*[NextNode("search")] * MAX_NODES).blocks[GROUP].nodes
    assert (len({node.name for node in nodes}), nodes[-1].name) == (MAX_NODES, f"search-{MAX_NODES}")
    assert time.process_time() - start < 10


def test_delay_inserts_a_sleep_node() -> None:
    timer, copy = copies(NextNode("search", delay_ms=5000)).blocks[GROUP].nodes
    assert (timer.name, timer.action, copy.needs) == ("search.delay", SleepAction(("const", 5000)), ("search.delay",))


def test_copy_includes_its_nested_blocks() -> None:
    made = copies(NextNode("sub"), NextNode("search"), NextNode("sub"))
    assert [block.name for block in made.blocks] == ["flow", "flow", "sub", "group"]
    assert [node.action.opens() for node in made.blocks[GROUP].nodes] == [2, None, 2]
    assert made.blocks[2].nodes[0].action.opens() == 3
    assert added_graph(encode(made)).plan == made


def test_compiled_plan_is_embedded_as_a_group() -> None:
    made = embed_plan(PLAN, Block("flow", "outer", (), directory="below"))
    assert [(block.kind, block.name, block.directory) for block in made.blocks] == [
        ("flow", "outer", ""),
        ("group", "outer", ""),
        ("flow", "sub", "below/sub"),
        ("group", "group", "below"),
    ]
    assert made.blocks[GROUP].nodes[0] == SEARCH


def test_invalid_additions_are_rejected() -> None:
    node = Node("http", HttpAction(("const", "u")))
    with pytest.raises(InvalidAddition, match="`http` takes no inputs"):
        plan_of_next(PLAN.root, [(PLAN, node, NextNode("http", {"a": 1}))])
    for wrong in (NextNode("a", delay_ms=-1), NextNode("a", priority=101), NextNode("a", key="k" * 201)):
        with pytest.raises(InvalidAddition, match="of `a`"):
            read_added(encode_next([wrong]))
    for data in (b"", b"[]", b"{}", b'{"next":[{"nme":"a"}]}', b'{"next":3}'):
        with pytest.raises(InvalidAddition, match="cannot decode"):
            read_added(data)
    assert read_added(encode_next([NextNode("a", {"x": [1]})])) == (NextNode("a", {"x": [1]}),)
