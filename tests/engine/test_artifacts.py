"""Artifacts in the engine state."""

from __future__ import annotations

from graft.engine.records import ARTIFACTS, value_key
from graft.plan import Node, Plan, Retry
from graft.plan.actions import RunAction
from graft.plan.records import Block
from tests.simulators.engine.harness import EngineHarness


def plan(**more: object) -> Plan:
    return Plan("p", (Block("flow", "p", (Node("a", RunAction("x"), artifacts=("*.log",), **more),)),))  # type: ignore[arg-type]


def test_only_artifacts_of_last_attempt_are_stored() -> None:
    engine = EngineHarness()
    engine.register()
    engine.start(plan(retry=Retry(4, initial_ms=0)))
    key = engine.key("a")
    row = ("values", value_key(*key, ARTIFACTS))
    for artifacts in (b"[1]", None, b"[2]"):
        engine.settle(key, "failed", artifacts=artifacts)
        engine.drain()
        assert engine.stored.get(row) == artifacts
        engine.timers(1)
    engine.settle(key, artifacts=b"[3]")
    engine.drain()
    assert engine.stored[row] == b"[3]"
    engine.reload()
