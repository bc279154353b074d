"""Class nodes: access to flow state, and deferral through `can_start`."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from graft.plan import StateField
from graft.plan.actions import PythonAction
from tests.support.attempts import Bench, const, everywhere_in_ci

STEPS = """
from typing import TypedDict
from graft import NodeResult

class Config(TypedDict):
    least: int

class Planner:
    async def can_start(self, state, config: Config):
        return state["total"] >= config["least"] or f"only {state['total']} so far"

    async def execute(self, ctx, state, config: Config) -> NodeResult[str]:
        return NodeResult(f"{ctx.step} {state['total']}", state={"total": 1})

class Plain:
    def can_start(self, config):
        return config["ready"]

    def execute(self, config):
        return config
"""
FIELDS = (StateField("total", "int", "add", "0"),)


@everywhere_in_ci
async def test_class_reads_and_updates_state(bench: Bench) -> None:
    (bench.base / "steps.py").write_text(STEPS)
    bench.values["state"] = {"total": 4}
    assigned = replace(bench.assign(PythonAction("steps:Planner", const({"least": 4}))), state=FIELDS)
    outcome = await bench.start(assigned).wait()
    assert (outcome.value, outcome.state) == (b'"step 4"', b'{"total":1}')


@everywhere_in_ci
async def test_can_start_defers_with_a_reason(bench: Bench) -> None:
    (bench.base / "steps.py").write_text(STEPS)
    bench.values["state"] = {"total": 4}
    assigned = replace(bench.assign(PythonAction("steps:Planner", const({"least": 5}))), state=FIELDS)
    outcome = await bench.start(assigned).wait()
    assert outcome.error is not None
    assert (outcome.status, outcome.error.title) == ("deferred", "only 4 so far")


@pytest.mark.parametrize("isolation", ["thread", "process"])
async def test_synchronous_class_node(bench: Bench, isolation: Any) -> None:
    (bench.base / "steps.py").write_text(STEPS)
    assert (await bench.call("steps:Plain", isolation=isolation, ready=True)).value == b'{"ready":true}'
    outcome = await bench.call("steps:Plain", isolation=isolation, ready=False)
    assert outcome.error is not None
    assert (outcome.status, outcome.error.title) == ("deferred", "`can_start` returned False")
