"""Plan migration: node matching and stable node numbers."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from graft.errors import PlanError
from graft.plan import Block, ForEach, Node, Plan, Repeat, Retry, decode, encode, plan_hash
from graft.plan.actions import GroupAction, PythonAction, RunAction
from graft.plan.migration import align_plan, as_written, compare_plans, names_of


def task(name: str, **more: Any) -> Node:
    return Node(name, PythonAction("shop:step"), **more)


def flow(*nodes: Node, finals: tuple[Node, ...] = (), blocks: tuple[Block, ...] = ()) -> Plan:
    return Plan("flow", (Block("flow", "flow", nodes, finals), *blocks))


def node_names(plan: Plan, block: int = 0) -> tuple[str, ...]:
    return names_of(plan.blocks[block])


def test_node_keeps_its_number_when_reordered() -> None:
    old = flow(task("a"), task("b"), finals=(task("last"),))
    new = align_plan(old, flow(task("new"), task("b"), task("a"), finals=(task("last"),)))
    assert node_names(new) == ("a", "b", "last", "new")
    assert align_plan(old, flow(task("a"), task("b"), finals=(task("last"),))) == old


def test_number_of_a_removed_node_is_not_reused() -> None:
    first = flow(task("a"), task("b"))
    second = align_plan(first, flow(task("b")))
    third = align_plan(second, flow(task("c"), task("b")))
    assert (node_names(second), node_names(third)) == (("a", "b"), ("a", "b", "c"))
    assert node_names(align_plan(third, first)) == ("a", "b", "c")  # and back


def test_original_plan_is_recoverable_after_alignment() -> None:
    new = flow(task("new"), task("a"))
    moved = align_plan(flow(task("a")), new)
    assert decode(encode(moved)) == moved
    assert plan_hash(moved) != plan_hash(new) == plan_hash(as_written(moved))


@pytest.mark.parametrize("paths", [("a",), ("a", "b", "b"), ("b", "c")])
def test_inconsistent_node_numbering_is_rejected(paths: tuple[str, ...]) -> None:
    plan = flow(task("a"), task("b"))
    wrong = evolve(plan, blocks=(evolve(plan.root, places=paths),))
    with pytest.raises(PlanError, match="places"):
        decode(encode(wrong))


def test_groups_are_found_by_their_paths() -> None:
    outer, inner = Node("outer", GroupAction(1)), Node("inner", GroupAction(2))
    old = flow(outer, blocks=(Block("group", "outer", (inner,)), Block("group", "inner", (task("x"),))))
    other = Node("other", GroupAction(1))
    new = flow(
        other,
        evolve(outer, action=GroupAction(2)),
        blocks=(
            Block("group", "other", (task("x"),)),
            Block("group", "outer", (evolve(inner, action=GroupAction(3)),)),
            Block("group", "inner", (task("y"), task("x"))),
        ),
    )
    moved = align_plan(old, new)
    assert [node_names(moved, number) for number in range(4)] == [("outer", "other"), ("x",), ("inner",), ("x", "y")]
    changes = {change.path: (change.fate, change.is_inside, change.place) for change in compare_plans(old, moved)}
    assert changes == {
        "other": ("new", False, (0, 1)),
        "outer": ("same", True, (0, 0)),
        "outer/inner": ("same", True, (2, 0)),
        "outer/inner/y": ("new", False, (3, 1)),
        "outer/inner/x": ("same", False, (3, 0)),
    }


FOR_EACH = ForEach(("params.items",))


@pytest.mark.parametrize(
    ("change", "fate"),
    [
        ({"doc": "words", "labels": (("team", "x"),)}, "same"),
        ({"retry": Retry(5), "timeout_ms": 5, "queue_timeout_ms": 5, "uses": (("gpu", 1),)}, "same"),
        ({"undo": task("undo"), "on_failure": "continue", "priority": ("const", 1)}, "same"),
        ({"for_each": evolve(FOR_EACH, max_parallel=3, tolerate=1)}, "same"),
        ({"for_each": ForEach(("params.others",))}, "changed"),
        ({"for_each": None}, "changed"),
        ({"when": ("const", True)}, "changed"),
        ({"repeat": Repeat(("const", True), 3)}, "changed"),
        ({"action": RunAction("true")}, "changed"),
        ({"action": PythonAction("shop:step", ("dict", (("const", "x"), ("const", 1))))}, "changed"),
    ],
)
def test_node_is_changed_only_if_its_result_could_differ(change: dict[str, Any], fate: str) -> None:
    node = task("a", for_each=FOR_EACH)
    (difference,) = compare_plans(flow(node), flow(evolve(node, **change)))
    assert difference.fate == fate


def test_user_may_keep_a_changed_node_of_the_same_shape() -> None:
    old, new = flow(task("a"), task("b")), flow(Node("a", RunAction("true")), task("b", for_each=FOR_EACH))
    assert [change.fate for change in compare_plans(old, new, ["a", "b"])] == ["same", "changed"]
