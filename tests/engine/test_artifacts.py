"""Artifacts in the engine state."""

from __future__ import annotations

from graft.engine.commands import AttemptSettled, RegisterPlan, needed_version
from graft.engine.records import ARTIFACTS, digest, value_key
from graft.plan import Node, Plan, Retry, encode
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


def test_artifacts_require_version_4() -> None:
    settled = AttemptSettled(1, 0, 0, 1, "succeeded")
    assert needed_version(settled) == 1
    assert needed_version(AttemptSettled(1, 0, 0, 1, "succeeded", artifacts=b"[1]")) == 4
    assert needed_version(RegisterPlan(encode(plan()))) == 4
    assert digest(b"[1]") != digest(b"[2]")


def test_files_output_requires_version_5() -> None:
    def version(action: RunAction) -> int:
        return needed_version(RegisterPlan(encode(Plan("p", (Block("flow", "p", (Node("a", action),)),)))))

    assert version(RunAction("x", output="file", output_path="x")) == 1
    assert version(RunAction("x", output="files", output_path="x*")) == 5
