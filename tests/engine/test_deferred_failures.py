"""Scopes with `fail_fast = false`, which finish their independent steps before they fail."""

from __future__ import annotations

import pytest

from graft.engine.scopes import MAX_ERRORS
from graft.plan import Block, Catch, ForEach, Node
from graft.plan.actions import FlowAction, GroupAction, PythonAction
from graft.plan.joins import JOINS
from tests.simulators.engine.harness import load
from tests.support.engines import EngineHarness, flow, group, task


def running(driven: EngineHarness) -> list[str]:
    state = driven.engine.state
    return sorted(state.node_of(step).name for key in driven.attempts if (step := state.steps[key]).status == "running")


def finish(driven: EngineHarness, status: str = "succeeded") -> list[str]:
    """Settle attempts until none remains, and return their names in order."""
    names = []
    while driven.attempts:
        key = min(driven.attempts)
        names.append(driven.engine.state.node_of(driven.engine.state.steps[key]).name)
        driven.settle(key, status)
    return names


def error_types(driven: EngineHarness) -> list[str]:
    driven.drain()
    run = load(driven.stored, len(driven.log), final=True).state.runs[1]
    assert run.tolerated == 0
    return sorted(error.type for error in run.error.leaves())


@pytest.mark.parametrize("join", JOINS)
def test_descendants_are_blocked_whatever_their_join(driven: EngineHarness, join: str) -> None:
    blocked = (task("c", needs=("a", "b"), join=join), task("d", needs=("c",), join="all_done"))
    driven.start(flow(task("a"), task("b"), *blocked, task("e", needs=("b",)), fail_fast=False))
    driven.settle(driven.key("a"), "failed")
    driven.reload()
    assert finish(driven) == ["b", "e"]
    assert driven.ended == {"r": "failed"}


def test_blocking_passes_through_a_step_that_was_skipped_earlier(driven: EngineHarness) -> None:
    sources = (task("a"), task("optional", on_failure="continue"), task("slow"))
    joins = (task("early", needs=("a", "optional")), task("deploy", needs=("early", "slow")))
    driven.start(flow(*sources, *joins, fail_fast=False))
    driven.settle(driven.key("optional"), "failed")
    driven.settle(driven.key("a"), "failed")
    driven.reload()
    assert finish(driven) == ["slow"]


def test_retry_reruns_the_failed_blocked_and_undone_steps(driven: EngineHarness) -> None:
    nodes = (task("a"), task("b"), task("kept"), task("booked", undo=task("undo")), task("z", needs=("a",)))
    driven.start(flow(*nodes, finals=(task("tidy"),), fail_fast=False))
    driven.settle(driven.key("a"), "failed")
    driven.settle(driven.key("b"), "timed_out")
    kept, booked, _undo, tidy = finish(driven)
    assert [kept, booked, tidy] == ["kept", "booked", "tidy"]
    assert error_types(driven) == ["exit.1", "timeout"]
    driven.retry()
    assert finish(driven) == ["a", "b", "booked", "z", "tidy"]
    assert driven.ended == {"r": "succeeded"}


@pytest.mark.parametrize(("kind", "own", "expected"), [("group", None, ["y"]), ("group", True, []), ("flow", None, [])])
def test_groups_inherit_and_sub_flows_do_not(driven: EngineHarness, kind, own, expected) -> None:
    node = Node("g", GroupAction(1) if kind == "group" else FlowAction(1), fail_fast=own)
    driven.start(flow(node, blocks=(Block(kind, "g", (task("x"), task("y"))),), fail_fast=False))
    if driven.decides:
        driven.decide(driven.decides[0], data=b"{}")
    driven.settle(driven.key("x", scope=1), "failed")
    assert running(driven) == expected


def test_map_starts_every_item_and_keeps_a_timeout_beyond_the_error_limit(driven: EngineHarness) -> None:
    driven.start(flow(task("m", for_each=ForEach(("list",), max_parallel=1), fail_fast=False, total_timeout_ms=500)))
    driven.items(driven.decides[0], MAX_ERRORS + 2)
    for _ in range(MAX_ERRORS + 1):
        driven.settle(min(driven.attempts), "failed")
    driven.timers(1000)
    finish(driven, "cancelled")
    assert error_types(driven) == ["exit.1"] * MAX_ERRORS + ["timeout"]


@pytest.mark.parametrize(
    ("stop", "outcome", "types"),
    [
        (lambda driven: driven.cancel(), "cancelled", ["exit.1"]),
        (lambda driven: driven.cancel(*driven.key("g")), "failed", ["exit.1"]),
        (lambda driven: driven.timers(1000), "timed_out", ["exit.1", "timeout"]),
    ],
)
def test_stopping_keeps_nested_errors(driven: EngineHarness, stop, outcome, types) -> None:
    blocks = (group("g", Node("h", GroupAction(2))), group("h", task("x"), task("y")))
    nodes = (Node("g", GroupAction(1)), task("z", needs=("g",), join="all_done"))
    driven.start(flow(*nodes, blocks=blocks, timeout_ms=500, fail_fast=False))
    driven.settle(driven.key("x", scope=2), "failed")
    stop(driven)
    assert finish(driven, "cancelled") == ["y"]
    assert driven.ended == {"r": outcome}
    assert error_types(driven) == types


def test_catching_a_timeout_does_not_hide_an_earlier_failure(driven: EngineHarness) -> None:
    node = Node("g", GroupAction(1), timeout_ms=500, catch=(Catch(("timeout",), "late"),), fail_fast=False)
    driven.start(flow(node, task("late", after=("g",)), blocks=(group("g", task("x"), task("y")),)))
    driven.settle(driven.key("x", scope=1), "failed")
    driven.timers(1000)
    assert finish(driven, "cancelled") == ["y"]
    assert driven.ended == {"r": "failed"}


@pytest.mark.parametrize(
    ("nodes", "ran", "outcome"),
    [
        ((Node("a", PythonAction("shop:fixed")), task("z", needs=("a",))), ["a", "slow", "z"], "succeeded"),
        ((task("z"),), ["slow", "z"], "succeeded"),
        ((task("a"), task("z")), ["slow", "z"], "failed"),
        ((task("a"), task("z", needs=("a",)), task("new", needs=("z",), join="all_done")), ["slow"], "failed"),
    ],
    ids=["fixed", "removed", "detached", "extended"],
)
def test_live_upgrade_recounts_failures(driven: EngineHarness, nodes, ran, outcome) -> None:
    driven.start(flow(task("a"), task("slow"), task("z", needs=("a",)), fail_fast=False))
    driven.settle(driven.key("a"), "failed")
    assert driven.upgrade(flow(task("slow"), *nodes, fail_fast=False)).result is True
    assert finish(driven) == ran
    assert driven.ended == {"r": outcome}
