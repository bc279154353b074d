"""Dynamic expansion: added nodes run in a child scope, and the expanding step finishes when they do."""

from __future__ import annotations

import pytest

from graft.engine import additions
from graft.engine.commands import RULES
from graft.plan import Block, Concurrency, Node, Plan, Retry, StateField, encode
from graft.plan.actions import PythonAction
from graft.plan.added_nodes import MAX_LEVELS, MAX_NODES, NextNode, plan_of_next
from tests.support.engines import EngineHarness, flow, task

AGENT = (1, 0, 0)
UNDO = Node("undo", PythonAction("shop:undo"))


def added(*nodes: Node) -> bytes:
    return encode(Plan("flow", (Block("flow", "flow", ()), Block("group", "flow", nodes))))


def start_run(*others: Node) -> EngineHarness:
    """Start a run whose first step may add nodes."""
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("agent", expands=True), *others))
    return driven


def status(driven: EngineHarness, name: str, scope: int = 0) -> str:
    return driven.statuses(scope=scope)[name]


def test_downstream_steps_wait_for_added_nodes() -> None:
    driven = start_run(task("last", needs=("agent",)))
    driven.settle(AGENT, value=b'"plan"', adds=added(task("x"), task("y", needs=("x",))))
    assert (status(driven, "agent"), list(driven.attempts)) == ("running", [(1, 1, 0)])
    driven.reload()  # the plan that was added is stored
    driven.settle((1, 1, 0))
    driven.settle((1, 1, 1))
    assert (status(driven, "agent"), list(driven.attempts)) == ("succeeded", [(1, 0, 1)])
    driven.settle((1, 0, 1))
    assert driven.ended == {"r": "succeeded"}


def test_retry_reruns_failed_nodes_without_expanding_again() -> None:
    driven = start_run()
    driven.settle(AGENT, adds=added(task("x"), task("y")))
    driven.settle((1, 1, 0))
    driven.settle((1, 1, 1), "failed")
    assert driven.ended == {"r": "failed"}
    driven.reload()
    driven.retry()
    assert list(driven.attempts) == [(1, 1, 1)]
    driven.settle((1, 1, 1))
    assert driven.ended == {"r": "succeeded"}


def test_added_nodes_are_undone_with_their_run() -> None:
    driven = start_run(task("last", needs=("agent",)))
    driven.settle(AGENT, adds=added(task("x", undo=UNDO), task("y")))
    driven.settle((1, 1, 0))
    driven.settle((1, 1, 1))
    driven.settle((1, 0, 1), "failed")
    (undo,) = driven.attempts
    state = driven.engine.state
    assert state.node_of(state.steps[undo]).name == "x.undo"
    driven.settle(undo)
    assert driven.ended == {"r": "failed"}


def test_expansion_with_side_effects_is_not_repeated() -> None:
    """A second expansion could add different nodes and lose track of the earlier side effects."""
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("first"), task("agent", expands=True, needs=("first",))))
    driven.settle((1, 0, 0))
    driven.settle((1, 0, 1), adds=added(task("x", effect="once")))
    driven.settle((1, 1, 0))
    driven.retry(scope=0, ordinal=0)
    driven.settle((1, 0, 0))
    assert not driven.attempts
    assert driven.engine.state.steps[1, 1, 0].status == "uncertain"


def test_cancel_propagates_to_added_nodes() -> None:
    driven = start_run()
    driven.settle(AGENT, adds=added(task("x")))
    driven.cancel()
    assert [cancel.key for cancel in driven.cancels] == [(1, 1, 0)]
    driven.settle((1, 1, 0), "cancelled")
    assert driven.ended == {"r": "cancelled"}


def test_a_success_after_the_cancel_adds_nothing() -> None:
    driven = start_run()
    driven.cancel(scope=0, ordinal=0)
    driven.settle(AGENT, adds=added(task("x")))
    assert not driven.attempts
    assert status(driven, "agent") == "succeeded"


def test_too_many_nodes_are_rejected() -> None:
    driven = start_run()
    driven.check = False
    driven.settle(AGENT, adds=added(*(task(f"x{i}", when=("const", False)) for i in range(MAX_NODES + 1))))
    error = driven.engine.state.steps[AGENT].error
    assert error is not None
    assert (error.type, error.title) == (
        "too_large",
        "the steps of a run can add 10000 nodes: there are 0, and this would be 10001 more",
    )


@pytest.mark.parametrize(("rules", "expected"), [(3, b'{"total":5}'), (RULES, b"")])
def test_oversized_expansion_discards_state_update(
    monkeypatch: pytest.MonkeyPatch, rules: int, expected: bytes
) -> None:
    """Older rules applied the update even though the step failed."""
    monkeypatch.setattr(additions, "MAX_NODES", 1)
    driven = EngineHarness()
    driven.register(rules=rules)
    driven.start(flow(task("agent", expands=True), task("b"), state=(StateField("total", "int", "add", "0"),)))
    driven.settle(AGENT, state=b'{"total": 5}', adds=added(task("x"), task("y")))
    step = driven.engine.state.steps[AGENT]
    assert (step.status, bool(step.state_update), step.out) == ("failed", bool(expected), 0)
    assert driven.engine.state.scopes[1, 0].state == expected


def test_oversized_expansion_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(additions, "MAX_NODES", 1)
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("agent", expands=True, retry=Retry(2, initial_ms=0))))
    driven.settle(AGENT, adds=added(task("x"), task("y")))
    driven.timers(1)
    driven.settle(AGENT, adds=added(task("x")))
    assert list(driven.attempts) == [(1, 1, 0)]


def test_expanding_step_releases_its_concurrency_key() -> None:
    """Regression: parent and child deadlocked on the key. Steps queued in between go first."""
    driven, again = EngineHarness(), task("agent", expands=True, concurrency=Concurrency(None, 1))
    driven.register()
    driven.start(flow(again))
    driven.start(flow(again), "other")
    driven.settle(AGENT, adds=added(again))
    assert list(driven.attempts) == [(2, 0, 0)]
    driven.settle((2, 0, 0))
    assert list(driven.attempts) == [(1, 1, 0)]
    driven.reload()
    driven.settle((1, 1, 0), "failed")
    driven.retry()
    driven.settle((1, 1, 0))
    assert driven.ended == {"r": "succeeded", "other": "succeeded"}


def test_too_many_levels_are_rejected() -> None:
    driven, again = start_run(), added(task("agent", expands=True))
    for _ in range(MAX_LEVELS):
        driven.settle(next(iter(driven.attempts)), adds=again)
    assert not driven.ended
    driven.settle(next(iter(driven.attempts)), adds=again)
    (error,) = driven.engine.state.scopes[1, 0].errors
    assert error.title == "steps that were added can add others on 100 levels, and this is the last one"
    assert driven.ended == {"r": "failed"}


def visits(*keys: str, delay_ms: int = 0) -> bytes:
    plan = flow(node := task("visit", expands=True))
    return encode(plan_of_next(plan.root, [(plan, node, NextNode("visit", {}, delay_ms, key=key)) for key in keys]))


def crawl(driven: EngineHarness, links: dict[str, list[str]]) -> list[str]:
    """Settle every attempt, adding the links of its page, and return the pages in order."""
    pages = []
    while driven.attempts:
        state, step = driven.engine.state, next(iter(driven.attempts))
        pages.append(page := state.node_of(state.steps[step]).key or "home")
        driven.settle(step, adds=visits(*links[page]) if links[page] else None)
        driven.reload()
    return pages


@pytest.mark.parametrize(("rules", "shared"), [(8, 2), (RULES, 1)])
def test_key_requested_by_two_steps_runs_once(rules: int, shared: int) -> None:
    driven = EngineHarness()
    driven.register(rules=rules)
    driven.start(flow(task("agent", expands=True)))
    pages = crawl(driven, {"home": ["left", "right"], "left": ["shared"], "right": ["shared"], "shared": []})
    assert (pages, driven.ended) == (["home", "left", "right", *["shared"] * shared], {"r": "succeeded"})


def test_cycle_of_keys_ends_and_duplicates_do_not_count_as_added(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(additions, "MAX_NODES", 4)
    driven = start_run()
    assert crawl(driven, {"home": ["a", "b"], "a": ["a", "b"], "b": ["a", "b"]}) == ["home", "a", "b"]
    assert driven.ended == {"r": "succeeded"}


def test_duplicate_does_not_wait_for_its_delay() -> None:
    driven = start_run()
    driven.settle(AGENT, adds=visits("a"))
    driven.settle((1, 1, 0), adds=visits("a", delay_ms=1000))
    assert driven.ended == {"r": "succeeded"}


def test_retry_runs_the_key_of_a_failed_step_but_no_skipped_duplicate() -> None:
    driven = start_run()
    driven.settle(AGENT, adds=visits("a"))
    driven.settle((1, 1, 0), adds=visits("a", "b"))
    driven.settle((1, 2, 1), "failed")
    driven.reload()
    driven.retry()
    assert crawl(driven, {"b": []}) == ["b"]
    assert driven.ended == {"r": "succeeded"}


def fail_after_a_shared_key(**registration: int) -> EngineHarness:
    """Add `left` and `right`. Then `left` adds `mail`, which succeeds, and `right` fails."""
    driven = EngineHarness()
    driven.register(**registration)
    driven.start(flow(task("agent", expands=True)))
    driven.settle(AGENT, adds=visits("left", "right"))
    driven.settle((1, 1, 0), adds=visits("mail"))
    driven.settle((1, 2, 0))
    driven.settle((1, 1, 1), "failed")
    driven.reload()
    return driven


LINKS = {"home": ["left", "right"], "left": ["mail"], "right": ["mail"], "mail": []}


@pytest.mark.parametrize(("rules", "pages"), [(16, ["right", "mail"]), (RULES, ["right"])])
def test_retry_keeps_the_keys_of_the_steps_that_it_keeps(rules: int, pages: list[str]) -> None:
    driven = fail_after_a_shared_key(rules=rules)
    driven.retry()
    assert (crawl(driven, LINKS), driven.ended) == (pages, {"r": "succeeded"})


@pytest.mark.parametrize(
    ("start", "pages"), [((1, 0), ["left", "right", "mail"]), ((0, 0), ["home", "left", "right", "mail"])]
)
def test_retry_frees_the_keys_of_the_steps_that_it_discards(start: tuple[int, int], pages: list[str]) -> None:
    driven = fail_after_a_shared_key()
    driven.retry(1, *start)
    assert (crawl(driven, LINKS), driven.ended) == (pages, {"r": "succeeded"})


def test_discarding_a_duplicate_does_not_free_its_key() -> None:
    driven = fail_after_a_shared_key()
    driven.retry()
    crawl(driven, LINKS)
    driven.retry(1, 1, 1)
    assert crawl(driven, LINKS) == ["right"]


def test_upgrade_of_a_live_run_keeps_its_keys() -> None:
    driven = start_run()
    driven.settle(AGENT, adds=visits("left", "right"))
    driven.settle((1, 1, 0), adds=visits("mail"))
    assert not driven.upgrade(flow(task("agent", expands=True), task("last", needs=("agent",)))).refused
    assert crawl(driven, LINKS | {"home": []}).count("mail") == 1
