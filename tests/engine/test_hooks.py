"""Hooks: each fires once, in the log entry of its event, without affecting other runs."""

from __future__ import annotations

import re
from pathlib import Path
from random import Random
from typing import Any

import pytest

from graft.engine.commands import RemoveRuns
from graft.engine.records import Run
from graft.plan import Block, Node, Plan, Retry
from graft.plan.actions import PythonAction, WaitAction
from graft.plan.hooks import EVENTS
from graft.statuses import FINAL
from graft_dsl import compile_text
from tests.support.engines import EngineHarness, flow, task

RECIPES = Path(__file__).resolve().parents[2] / "docs" / "run" / "schedules.md"
HOUR_MS = 3_600_000


def with_hooks(
    *nodes: Node, events: tuple[str, ...] = tuple(sorted(EVENTS.keys() - {"anomaly", "late"})), **options: Any
) -> Plan:
    hooks = tuple(Node(event, PythonAction("shop:tell"), **options) for event in events)
    return Plan("flow", flow(*nodes).blocks, hooks=hooks)


def hooks(driven: EngineHarness) -> dict[str, Run]:
    """Return the live hook runs by ID."""
    return {run.id: run for run in driven.engine.state.live_runs() if run.caller}


def names(driven: EngineHarness) -> list[tuple[str, str]]:
    return [(id, run.name) for id, run in hooks(driven).items()]


@pytest.mark.parametrize(
    ("status", "name"),
    [("succeeded", "flow.on.success"), ("failed", "flow.on.failure"), ("timed_out", "flow.on.failure")],
)
def test_finished_run_fires_hook_in_same_entry(driven: EngineHarness, status: str, name: str) -> None:
    driven.start(with_hooks(task("a")))
    driven.settle(driven.key("a"), status)
    assert driven.ended == {"r": "succeeded" if status == "succeeded" else "failed"}
    assert names(driven) == [("r~1", name)]
    assert list(driven.attempts) == [(2, 0, 0)]  # the hook has already started


def test_cancelled_run_fires_no_hook(driven: EngineHarness) -> None:
    driven.start(with_hooks(task("a")))
    driven.cancel()
    driven.settle(driven.key("a"), "cancelled")
    assert driven.ended == {"r": "cancelled"}
    assert hooks(driven) == {}


def test_failed_hook_does_not_affect_run_or_fire_hooks(driven: EngineHarness) -> None:
    driven.start(with_hooks(task("a"), retry=Retry(2, initial_ms=100, jitter=False)))
    driven.settle(driven.key("a"), "failed")
    driven.settle((2, 0, 0), "failed")
    driven.timers(100)
    driven.settle((2, 0, 0), "failed")
    assert driven.ended == {"r": "failed", "r~1": "failed"}
    assert driven.engine.state.live_runs() == []


def test_documented_retry_policy_survives_one_hour_outage(driven: EngineHarness) -> None:
    (line,) = {" ".join(line.split()) for line in re.findall(r"^retry .*", RECIPES.read_text(), re.MULTILINE)}
    retry = compile_text(f"[nodes.a]\nrun = 'tell'\n{line}", base=Path("/")).plan.root.nodes[0].retry
    driven.start(with_hooks(task("a"), events=("failure",), retry=retry))
    driven.settle(driven.key("a"), "failed")
    started, rng, tries = driven.now, Random(1), 0
    while driven.now < started + HOUR_MS:
        driven.settle((2, 0, 0), "failed", jitter=rng.getrandbits(32))
        driven.timers(driven.engine.state.steps[2, 0, 0].due - driven.now)
        tries += 1
    driven.settle((2, 0, 0))
    assert driven.ended == {"r": "failed", "r~1": "succeeded"}
    assert tries < 40, "it asks less and less often"


def test_hook_restarts_after_member_crash(driven: EngineHarness) -> None:
    driven.start(with_hooks(task("a")))
    driven.settle(driven.key("a"))
    driven.restart()
    assert driven.attempts[2, 0, 0].attempt == 1
    driven.settle((2, 0, 0))
    assert driven.ended == {"r": "succeeded", "r~1": "succeeded"}


def test_each_generation_fires_hooks(driven: EngineHarness) -> None:
    driven.start(with_hooks(task("a")))
    driven.settle(driven.key("a"), "failed")
    driven.reload()
    assert driven.retry().refused is None
    driven.settle(driven.key("a"))
    assert names(driven) == [("r~1", "flow.on.failure"), ("r~2", "flow.on.success")]


def test_waiting_hook_fires_once_per_approval(driven: EngineHarness) -> None:
    approval = Node("ok", WaitAction("approval", ("var", "x")))
    driven.start(with_hooks(approval, Node("go", WaitAction("signal", signal="go"))))
    for effect in list(driven.decides):
        driven.decide(effect, "wait", data=b'"well?"', reason="well?")
    assert names(driven) == [("r~1", "flow.on.waiting")]  # signals do not fire the hook
    driven.restart()
    driven.pause()
    driven.unpause()
    assert len(hooks(driven)) == 1


def test_early_approval_fires_no_waiting_hook(driven: EngineHarness) -> None:
    driven.start(with_hooks(Node("ok", WaitAction("approval", ("var", "x"))), events=("waiting",)))
    driven.answer(driven.key("ok"), "1")
    driven.decide(driven.decides[0], "wait", data=b'"well?"', reason="well?")
    assert driven.ended == {"r": "succeeded"}
    assert hooks(driven) == {}


def test_uncertain_step_fires_hook_unless_check_resolves_it(driven: EngineHarness) -> None:
    check = Node("check", PythonAction("shop:check"))
    driven.start(with_hooks(task("a", effect="once"), task("b", effect="once", check=check)))
    driven.settle(driven.key("a"), "lost")
    assert len(hooks(driven)) == 1
    driven.settle(driven.key("b"), "lost")
    assert len(hooks(driven)) == 1
    attempt_key = next(key for key in driven.attempts if key[:2] == (1, 1))
    driven.settle(attempt_key, value=b"null")
    assert len(hooks(driven)) == 2


def test_parked_step_fires_give_up_hook(driven: EngineHarness) -> None:
    driven.start(with_hooks(task("a", retry=Retry(1, then="pause"))))
    driven.settle(driven.key("a"), "failed")
    assert names(driven) == [("r~1", "flow.on.give_up")]
    assert driven.engine.state.runs[1].status not in FINAL


def test_run_cannot_be_removed_until_its_hooks_finish(driven: EngineHarness) -> None:
    """Hooks read the run's params and outputs."""
    driven.start(with_hooks(task("a")))
    driven.settle(driven.key("a"))
    driven.drain()
    assert driven.apply(RemoveRuns(((1, 1),), **driven.stamp())).result == []
    driven.settle((2, 0, 0))
    driven.drain()
    assert driven.apply(RemoveRuns(((2, 1), (1, 1)), **driven.stamp())).result == [2, 1]


def test_hooks_do_not_count_towards_max_runs(driven: EngineHarness) -> None:
    driven.configure(max_runs=1)
    driven.start(with_hooks(task("a")))
    driven.settle(driven.key("a"))
    assert driven.start(flow(task("b")), "s").refused is None
    assert driven.start(flow(task("b")), "t").refused is not None


def test_hooks_and_runs_share_slots_fairly(driven: EngineHarness) -> None:
    """A burst of finished runs must not starve live ones."""
    driven.register(slots=(("*", 0),))
    plan = with_hooks(events=("success",))
    for number in range(20):
        driven.start(plan, f"ended{number}")
    driven.start(flow(*(task(f"n{i}") for i in range(20))), "goes-on")
    driven.register(slots=(("*", 10),))
    mine = [key for key in driven.attempts if driven.engine.state.runs[key[0]].id == "goes-on"]
    assert len(mine) == 5


def test_hook_start_failure_does_not_roll_back_run(driven: EngineHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    driven.start(with_hooks(task("a")))
    driven.engine.strict, driven.check = False, False

    def fail(*given: object) -> None:
        raise RuntimeError("a bug")

    monkeypatch.setattr("graft.engine.hooks._payload", fail)
    driven.settle(driven.key("a"))
    assert driven.ended == {"r": "succeeded"}
    assert hooks(driven) == {}
    assert driven.engine.state.runs[1].hooks == 0


def test_hook_inherits_flow_name_and_path(driven: EngineHarness) -> None:
    driven.start(Plan("shop", (Block("flow", "shop", (task("a"),)),), hooks=with_hooks().hooks))
    driven.settle(driven.key("a"))
    graph = driven.engine.state.plans[hooks(driven)["r~1"].plan]
    assert graph.plan.root.name == "shop"
    assert graph.blocks[0].path == ("shop",)
