"""Plan builders for engine tests, and re-exports of `tests.simulators.engine.harness`."""

from __future__ import annotations

from graft.engine.records import id_key
from graft.plan import Block, ForEach, Node, Plan
from graft.plan.actions import GroupAction, PythonAction, RunAction
from tests.simulators.engine.harness import EngineHarness, check_stored, load, load_and_apply, store


def task(name: str, **options: object) -> Node:
    return Node(name, PythonAction("shop:step"), **options)  # type: ignore[arg-type]


def flow(*nodes: Node, blocks: tuple[Block, ...] = (), **options: object) -> Plan:
    return Plan("flow", (Block("flow", "flow", nodes, **options), *blocks))  # type: ignore[arg-type]


def group(name: str, *nodes: Node, **options: object) -> Block:
    return Block("group", name, nodes, **options)  # type: ignore[arg-type]


__all__ = [
    "EngineHarness",
    "ForEach",
    "GroupAction",
    "RunAction",
    "check_stored",
    "flow",
    "group",
    "id_key",
    "load",
    "load_and_apply",
    "store",
    "task",
]
