"""Validation of references in untrusted plans."""

from __future__ import annotations

from typing import Any

import pytest

from graft.errors import PlanError
from graft.plan import Block, Catch, Node, Plan, decode, encode
from graft.plan.actions import GroupAction, ValueAction
from graft.plan.added_nodes import InvalidAddition, read_added
from graft.plan.references import check_references


def value(name: str, **more: Any) -> Node:
    return Node(name, ValueAction(("const", 1)), **more)


def group(name: str, block: int) -> Node:
    return Node(name, GroupAction(block))


def plan(*nodes: Node, inner: tuple[Node, ...] = (), **more: Any) -> Plan:
    return Plan("f", (Block("flow", "f", nodes), Block("group", "g", inner)), **more)


@pytest.mark.parametrize(
    ("bad", "reason"),
    [
        (plan(value("a", needs=("b",))), "a names b, which does not exist"),
        (plan(value("a", after=("b",))), "a names b, which does not exist"),
        (plan(value("a", catch=(Catch(("*",), "b"),))), "a names b, which does not exist"),
        (plan(value("a", needs=("a",))), "a waits for itself"),
        (plan(value("a", needs=("b",)), value("b", after=("a",))), "waits for itself"),
        (Plan("f", (Block("flow", "f", (value("a", needs=("b",)),), (value("b"),)),)), "which is in its `finally`"),
        (plan(value("a", check=value("check", needs=("a",)))), "check has dependencies"),
        (plan(hooks=(value("a", after=("b",)),)), "a has dependencies"),
        (plan(value("a"), value("a")), "two nodes of f have the same name"),
        (plan(group("a", 0)), "a opens block 0"),
        (plan(group("a", -1)), "a opens block -1"),
        (plan(group("a", 2)), "a opens block 2"),
        (plan(group("a", 1), inner=(group("b", 1),)), "b opens block 1"),
        (plan(value("a", undo=group("b", 0))), "b opens block 0"),
        (plan(hooks=(group("a", 1),)), "a opens block 1"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_dangling_reference_is_rejected(bad: Plan, reason: str) -> None:
    assert decode(encode(bad)) == bad
    with pytest.raises(PlanError, match=reason):
        check_references(bad)
    with pytest.raises(InvalidAddition, match=reason):
        read_added(encode(bad))


def test_valid_references_are_accepted() -> None:
    sound = plan(value("a", needs=("b",), catch=(Catch(("*",), "c"),)), value("b"), value("c"), group("g", 1))
    check_references(sound)
    assert read_added(encode(sound)) == sound
