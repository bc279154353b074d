"""Upgrading a run to a changed flow: retained steps, reruns and rejected upgrades."""

from __future__ import annotations

import pytest
from attrs import evolve

from graft.engine.commands import RULES
from graft.engine.records import OUT, value_key
from graft.plan import Block, Concurrency, DeclaredPool, ForEach, Node, Plan, Repeat, StateField, encode
from graft.plan.actions import FlowAction, GroupAction, PythonAction, RunAction, SleepAction, WaitAction
from graft.plan.quantities import CPU, ONE_CPU
from tests.support.engines import EngineHarness, flow, group, task


def out(driven: EngineHarness) -> list[str]:
    """Return the names of nodes with running attempts."""
    state = driven.engine.state
    return sorted(state.node_of(state.steps[key]).name for key in driven.attempts)


def settle_all(driven: EngineHarness) -> list[str]:
    """Complete all attempts successfully and return their names in order."""
    ran = []
    while driven.attempts:
        key = min(driven.attempts)
        ran.append(driven.engine.state.node_of(driven.engine.state.steps[key]).name)
        driven.settle(key)
    return ran


def changed(name: str, **more: object) -> Node:
    return Node(name, PythonAction("shop:other"), **more)  # type: ignore[arg-type]


# Finished runs


def test_failed_run_resumes_at_failed_step(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), task("gone"), task("b", needs=("a",)), task("c", needs=("b",))))
    driven.settle(driven.key("a"))
    driven.settle(driven.key("gone"))
    driven.settle(driven.key("b"), "failed")
    new = flow(task("new"), task("a"), changed("b", needs=("a",)), task("c", needs=("b", "new")))
    assert driven.upgrade(new).result is True
    assert out(driven) == ["b", "new"]
    assert settle_all(driven) == ["b", "new", "c"]
    assert driven.ended == {"r": "succeeded"}
    driven.drain()
    assert ("values", value_key(1, 0, 0, OUT)) in driven.stored  # `a`, under its old ordinal
    assert ("values", value_key(1, 0, 1, OUT)) not in driven.stored  # `gone`


def test_changed_step_reruns_with_its_successors(driven: EngineHarness) -> None:
    nodes = (task("a"), task("b"), task("c", needs=("a",)), task("d", needs=("c",)), task("e", needs=("b",)))
    driven.start(flow(*nodes))
    settle_all(driven)
    assert driven.upgrade(flow(changed("a"), *nodes[1:])).result is True
    assert settle_all(driven) == ["a", "c", "d"]


def test_keep_retains_changed_step(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), task("b", needs=("a",))))
    driven.settle(driven.key("a"))
    driven.settle(driven.key("b"), "failed")
    assert driven.upgrade(flow(changed("a"), task("b", needs=("a",))), keep=["a"]).result is True
    assert settle_all(driven) == ["b"]


def test_unchanged_steps_in_group_do_not_rerun(driven: EngineHarness) -> None:
    nodes = (Node("g", GroupAction(1)), task("z", needs=("g",)))
    driven.start(flow(*nodes, blocks=(group("g", task("x"), task("y")),)))
    settle_all(driven)
    assert driven.upgrade(flow(*nodes, blocks=(group("g", task("x"), changed("y")),))).result is True
    assert settle_all(driven) == ["y", "z"]


# Live runs


def test_running_steps_continue_and_pending_steps_use_new_plan(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), task("b", needs=("a",))))
    before = dict(driven.attempts)
    new = flow(task("first"), task("a"), changed("b", needs=("a", "first")))
    assert driven.upgrade(new).result is True
    assert before.items() <= driven.attempts.items()
    assert out(driven) == ["a", "first"]
    driven.restart()
    assert settle_all(driven) == ["a", "first", "b"]
    assert driven.ended == {"r": "succeeded"}


def test_changed_running_step_is_stopped_first(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), task("b"), task("c", needs=("a",))))
    new = flow(changed("a"), task("b"), task("c", needs=("a",)))
    assert driven.upgrade(new).result is False
    assert [driven.engine.state.node_of(driven.engine.state.steps[cancel.key]).name for cancel in driven.cancels] == [
        "a"
    ]
    assert driven.upgrade(new).result is False  # still pending, and no second cancel is sent
    assert len(driven.cancels) == 1
    driven.settle(driven.key("a"), "cancelled")
    assert out(driven) == ["b"]
    assert driven.upgrade(new).result is True
    assert out(driven) == ["a", "b"]
    assert driven.engine.state.steps[driven.key("a")].attempt == 1
    assert settle_all(driven) == ["a", "b", "c"]
    assert driven.ended == {"r": "succeeded"}


def test_abandoned_upgrade_resumes_with_old_plan(driven: EngineHarness) -> None:
    driven.start(flow(task("a")))
    assert driven.upgrade(flow(changed("a"))).result is False
    driven.restart()  # the attempt is lost
    assert driven.unpause().refused is None
    assert settle_all(driven) == ["a"]
    assert driven.ended == {"r": "succeeded"}


def test_run_can_be_cancelled_during_upgrade(driven: EngineHarness) -> None:
    driven.start(flow(task("a")))
    driven.upgrade(flow(changed("a")))
    driven.cancel()
    driven.settle(driven.key("a"), "cancelled")
    assert driven.ended == {"r": "cancelled"}


def test_running_map_adopts_higher_max_parallel(driven: EngineHarness) -> None:
    mapped = task("m", for_each=ForEach(("params.items",), max_parallel=1))
    driven.start(flow(mapped, task("z", needs=("m",))))
    driven.items(driven.decides[0], 5)
    driven.settle(min(driven.attempts))
    wider = evolve(mapped, for_each=ForEach(("params.items",), max_parallel=3))
    assert driven.upgrade(flow(task("before"), wider, changed("z", needs=("m",)))).result is True
    assert out(driven) == ["before", "m", "m", "m"]
    assert settle_all(driven).count("m") == 4
    assert driven.ended == {"r": "succeeded"}


def test_finished_items_of_running_map_cannot_be_reset(driven: EngineHarness) -> None:
    mapped = Node("m", GroupAction(1), for_each=ForEach(("params.items",), max_parallel=1))
    driven.start(flow(mapped, blocks=(group("m", task("x"), task("y", needs=("x",))),)))
    driven.items(driven.decides[0], 2)
    new = flow(mapped, blocks=(group("m", task("x"), changed("y", needs=("x",))),))
    for _ in range(2):
        driven.settle(min(driven.attempts))
    refused = driven.upgrade(new).refused
    assert refused is not None
    assert refused.startswith("m is in the middle of its items")
    assert driven.upgrade(new, keep=["m/y"]).result is True
    assert settle_all(driven) == ["x", "y"]


def test_items_use_new_plan_for_pending_steps(driven: EngineHarness) -> None:
    mapped = Node("m", GroupAction(1), for_each=ForEach(("params.items",)))
    driven.start(flow(mapped, blocks=(group("m", task("x"), task("y", needs=("x",))),)))
    driven.items(driven.decides[0], 2)
    assert driven.upgrade(flow(mapped, blocks=(group("m", task("x"), task("z", needs=("x",))),))).result is True
    assert settle_all(driven) == ["x", "z", "x", "z"]
    assert driven.ended == {"r": "succeeded"}


def test_pending_approval_survives_upgrade(driven: EngineHarness) -> None:
    approval = Node("ask", WaitAction("approval", ("const", "well?")))
    driven.start(flow(approval, task("b", needs=("ask",))))
    driven.decide(driven.decides[0], "wait", data=b'"well?"', reason="well?")
    assert driven.upgrade(flow(approval, changed("b", needs=("ask",)))).result is True
    key = driven.key("ask")
    assert driven.answer(key, "1").refused is None
    driven.drain()
    assert driven.answer(key, "2").refused == "the step does not wait for an answer any more"
    assert settle_all(driven) == ["b"]


def test_decision_for_old_plan_is_rejected(driven: EngineHarness) -> None:
    driven.start(flow(Node("s", SleepAction(("params.x",)))))
    before = driven.decides[0]
    assert driven.upgrade(flow(Node("s", SleepAction(("params.y",))))).result is True
    assert driven.decide(before, "sleep", number=9).refused == "the run has another generation"
    assert [decide.generation for decide in driven.decides] == [2]
    driven.decide(driven.decides[0], "sleep", number=5)
    driven.timers(5)
    assert driven.ended == {"r": "succeeded"}


def test_longer_timeout_applies_immediately(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), timeout_ms=1000))
    driven.timers(400)
    assert driven.upgrade(flow(task("a"), timeout_ms=3000)).result is True
    assert driven.engine.state.scopes[1, 0].deadline == driven.now + 2600


def test_running_attempt_adopts_new_pool_usage(driven: EngineHarness) -> None:
    """The invariants check the pool accounting."""
    pools = (DeclaredPool("gpu", 1),)
    driven.start(flow(task("a", uses=(("gpu", 1),)), task("b", uses=(("gpu", 1),)), resources=pools))
    assert out(driven) == ["a"]
    assert driven.upgrade(flow(task("a"), task("b", uses=(("gpu", 1),)), resources=pools)).result is True
    assert out(driven) == ["a", "b"]


def test_lower_concurrency_limit_does_not_preempt(driven: EngineHarness) -> None:
    """Queued items wait until usage falls below the new limit."""
    mapped = task("m", for_each=ForEach(("params.items",)), concurrency=Concurrency(None, 2))
    driven.start(flow(mapped))
    driven.items(driven.decides[0], 4)
    assert driven.upgrade(flow(evolve(mapped, concurrency=Concurrency(None, 1)))).result is True
    for under_way in (2, 1, 1, 1):
        assert len(driven.attempts) == under_way
        driven.settle(min(driven.attempts))
    assert driven.ended == {"r": "succeeded"}


def test_manual_pause_survives_upgrade(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), task("b", needs=("a",))))
    driven.pause()
    driven.settle(driven.key("a"))
    assert driven.upgrade(flow(task("a"), changed("b", needs=("a",)))).result is True
    assert (driven.engine.state.runs[1].paused, out(driven)) == ("person", [])
    driven.unpause()
    assert settle_all(driven) == ["b"]


def test_state_update_of_rerun_step_counts_once(driven: EngineHarness) -> None:
    fields = (StateField("n", "int", "add", "0"),)
    driven.start(flow(task("a"), task("b"), state=fields))
    driven.settle(driven.key("a"), state=b'{"n":1}')
    assert driven.upgrade(flow(changed("a"), task("b"), state=fields)).result is True
    driven.settle(driven.key("a"), state=b'{"n":1}')
    assert driven.engine.state.scopes[1, 0].state == b'{"n":1}'


# Finished scopes of live runs


def around(scope: Node, last: Node, *others: Node) -> Plan:
    """Return a flow in which `scope` has a nested group that ends with `last`. The step `live` keeps the run live."""
    outer = group("g", task("x"), Node("inner", GroupAction(2), needs=("x",)))
    if isinstance(scope.action, FlowAction):
        outer = evolve(outer, kind="flow", outputs=("const", 1))
    return flow(scope, task("live"), *others, blocks=(outer, group("inner", task("kept"), last)))


def settle_inside(driven: EngineHarness) -> list[str]:
    """Complete the attempts outside the root scope, and return their sorted names."""
    state = driven.engine.state
    ran = []
    while keys := [key for key in driven.attempts if key[1]]:
        ran.append(state.node_of(state.steps[keys[0]]).name)
        driven.settle(keys[0])
    return sorted(ran)


@pytest.mark.parametrize(("rules", "expected"), [(12, ["kept", "x", "y"]), (RULES, ["y"])])
def test_finished_group_keeps_unchanged_steps(rules: int, expected: list[str]) -> None:
    driven = EngineHarness()
    driven.register(rules=rules)
    scope = Node("g", GroupAction(1))
    after = task("z", needs=("g",))
    driven.start(around(scope, task("y"), after))
    settle_inside(driven)
    driven.settle(driven.key("z"))
    assert driven.upgrade(around(scope, changed("y"), after)).result is True
    assert "z" not in out(driven)
    assert settle_inside(driven) == expected
    assert settle_all(driven) == ["live", "z"]
    assert driven.ended == {"r": "succeeded"}


def test_finished_map_keeps_unchanged_steps(driven: EngineHarness) -> None:
    scope = Node("g", GroupAction(1), for_each=ForEach(("params.items",)))
    driven.start(around(scope, task("y")))
    driven.items(driven.decides[0], 2)
    settle_inside(driven)
    driven.upgrade(around(scope, changed("y")))
    assert settle_inside(driven) == ["y", "y"]


def test_finished_loop_keeps_unchanged_steps(driven: EngineHarness) -> None:
    scope = Node("g", GroupAction(1), repeat=Repeat(("params.done",), 5))
    driven.start(around(scope, task("y")))
    settle_inside(driven)
    driven.decide(driven.decides[0], "done")
    driven.upgrade(around(scope, changed("y")))
    assert settle_inside(driven) == ["y"]


def test_concluding_sub_flow_keeps_unchanged_steps(driven: EngineHarness) -> None:
    scope = Node("g", FlowAction(1))
    driven.start(around(scope, task("y")))
    driven.decide(driven.decides[0], "params", data=b"{}")
    settle_inside(driven)
    driven.upgrade(around(scope, changed("y")))
    assert settle_inside(driven) == ["y"]


def test_reopened_sub_flow_is_still_undone(driven: EngineHarness) -> None:
    scope = Node("g", FlowAction(1), undo=task("undo"))
    driven.start(around(scope, task("y")))
    driven.decide(driven.decides[0], "params", data=b"{}")
    settle_inside(driven)
    driven.decide(driven.decides[0], "value", data=b"1")
    driven.upgrade(around(scope, changed("y")))
    driven.settle(driven.key("live"))
    assert out(driven) == ["y"]
    driven.settle(min(driven.attempts), "failed")
    assert out(driven) == ["g.undo"]


def test_timeout_of_reopened_group_starts_after_pause(driven: EngineHarness) -> None:
    scope = Node("g", GroupAction(1), timeout_ms=1000)
    driven.start(around(scope, task("y")))
    settle_inside(driven)
    driven.pause()
    driven.timers(5000)
    driven.upgrade(around(scope, changed("y")))
    driven.unpause()
    assert driven.engine.state.scopes[1, 1].deadline == driven.now + 1000


# Rejected upgrades


def test_undoable_step_cannot_be_removed(driven: EngineHarness) -> None:
    paid = task("pay", undo=task("undo"))
    driven.start(flow(paid, task("b", needs=("pay",))))
    driven.settle(driven.key("pay"))
    refused = driven.upgrade(flow(task("b"))).refused
    assert refused is not None
    assert refused.startswith("pay was done")
    assert driven.upgrade(flow(paid, changed("b", needs=("pay",)))).result is False  # b stops first
    driven.settle(driven.key("b"), "cancelled")
    assert driven.upgrade(flow(paid, changed("b", needs=("pay",)))).result is True
    driven.settle(driven.key("b"), "failed")
    assert out(driven) == ["pay.undo"]


@pytest.mark.parametrize(
    ("new", "reason"),
    [
        (Plan("other", flow(task("a")).blocks), "it is a run of the flow flow, and not of other"),
        (flow(task("a"), state=(StateField("n", "int"),)), "`state` of the flow has changed"),
    ],
)
def test_incompatible_flow_is_rejected(driven: EngineHarness, new: Plan, reason: str) -> None:
    fields = (StateField("m", "int", "add", "0"),)
    driven.start(flow(task("a"), task("b"), state=fields))
    driven.settle(driven.key("b"), state=b'{"m":1}')
    refused = driven.upgrade(new).refused
    assert refused is not None
    assert refused.startswith(reason)
    assert out(driven) == ["a"]


def test_upgrade_is_rejected_for_finishing_run_or_wrong_generation(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), task("b")))
    new = flow(task("a"), task("b"), task("c"))
    assert driven.upgrade(new, generation=2).refused == "the run has another generation"
    driven.settle(driven.key("b"), "failed")
    assert driven.upgrade(new).refused == "the run is ending: it can be moved when it has ended"
    driven.settle(driven.key("a"), "cancelled")
    assert driven.upgrade(new).result is True
    assert out(driven) == ["a", "b", "c"]


def test_node_restarts_when_its_kind_changes(driven: EngineHarness) -> None:
    driven.start(flow(Node("g", GroupAction(1)), task("b"), blocks=(group("g", task("x")),)))
    assert driven.upgrade(flow(Node("g", RunAction("true")), task("b"))).result is False
    driven.settle((1, 1, 0), "cancelled")
    assert driven.upgrade(flow(Node("g", RunAction("true")), task("b"))).result is True
    assert settle_all(driven) == ["g", "b"]
    assert driven.ended == {"r": "succeeded"}


def test_finished_iterations_are_preserved(driven: EngineHarness) -> None:
    poll = Node("poll", GroupAction(1), repeat=Repeat(("params.done",), 5))
    driven.start(flow(poll, blocks=(group("poll", task("x")),)))
    driven.settle(min(driven.attempts))
    driven.decide(driven.decides[0], "again")
    refused = driven.upgrade(flow(poll, blocks=(group("poll", task("y")),))).refused
    assert refused is not None
    assert refused.startswith("poll is in the middle of its rounds")
    assert driven.upgrade(flow(poll, blocks=(group("poll", changed("x")),)), keep=["poll"]).result is True
    driven.settle(min(driven.attempts))
    driven.decide(driven.decides[-1], "done")
    assert driven.ended == {"r": "succeeded"}


def test_upgrade_can_be_reverted(driven: EngineHarness) -> None:
    first = flow(task("a"), task("b", needs=("a",)))
    driven.start(first)
    assert driven.upgrade(flow(task("new"), task("a"))).result is True
    driven.settle(driven.key("new"))
    assert driven.upgrade(first).result is True
    driven.restart()
    assert settle_all(driven) == ["a", "b"]
    driven.drain()
    assert driven.ended == {"r": "succeeded"}


def test_resources_of_running_step_can_change() -> None:
    driven = EngineHarness()
    driven.register("a", resources=((CPU, 4 * ONE_CPU),))
    driven.start(flow(task("a", resources=((CPU, ONE_CPU),)), task("b", needs=("a",))))
    new = flow(task("a", resources=((CPU, 3 * ONE_CPU),)), task("b", needs=("a",)))
    assert driven.upgrade(new).result is True
    taken = driven.engine.state.ledger.machines.used
    assert taken("a") == {CPU: 3 * ONE_CPU}
    assert settle_all(driven) == ["a", "b"]
    assert taken("a") == {}


def test_added_nodes_are_not_confused_with_flow_nodes(driven: EngineHarness) -> None:
    """Both plans have a block with the same index."""
    nodes = (task("agent", expands=True), Node("g", GroupAction(1)))
    driven.start(flow(*nodes, blocks=(group("g", task("x"), task("y")),)))
    driven.settle(driven.key("agent"), adds=encode(Plan("flow", (Block("flow", "flow", ()), group("flow", task("z"))))))
    (added,) = (key for key in driven.attempts if driven.engine.state.scopes[key[0], key[1]].source)
    driven.settle(added, "failed")
    while driven.attempts:
        driven.settle(min(driven.attempts), "cancelled")
    new = flow(*nodes, blocks=(group("g", task("x"), changed("y")),))
    assert driven.upgrade(new).result is True
    assert "z" in settle_all(driven)
    assert driven.ended == {"r": "succeeded"}


def test_queued_step_waits_for_new_dependencies() -> None:
    driven = EngineHarness()
    driven.register("a", slots=(("*", 1),))
    driven.start(flow(task("a"), task("b")))
    assert driven.upgrade(flow(task("a"), task("b", needs=("a",)))).result is True
    driven.register("b")  # which has a slot for `b`
    assert out(driven) == ["a"]
    assert settle_all(driven) == ["a", "b"]


def test_running_sub_flow_with_undo_cannot_be_reset() -> None:
    """Its undo covers the whole sub-flow, so partial work would never be undone."""
    undo = Node("undo", PythonAction("shop:undo"))
    driven = EngineHarness()
    driven.register()
    sub, inner = Node("sub", FlowAction(1), undo=undo, needs=("first",)), flow(task("a", undo=undo)).root
    driven.start(flow(task("first"), sub, blocks=(inner,)))
    driven.settle(driven.key("first"))
    driven.decide(driven.decides[0], "params", data=b"{}")
    assert out(driven) == ["a"]
    refused = driven.upgrade(flow(changed("first"), sub, blocks=(inner,))).refused
    assert refused == "sub begins anew by the new plan, and only as a whole can it be undone: wait until it has ended"
    assert not driven.cancels
