"""`[state]`: updates are reduced in log order, once per recorded success."""

from __future__ import annotations

import json
from typing import Any

import pytest

from graft.engine.commands import AttemptSettled
from graft.plan import Block, Node, Plan, Retry, StateField
from graft.plan.actions import FlowAction
from graft.plan.state import MAX_STATE_BYTES, REDUCERS, StateFull, apply_reducers, validate_update
from tests.support.engines import EngineHarness, flow, load, task

FIELDS = (
    StateField("total", "int", "add", "0"),
    StateField("seen", ("list", "string"), "append", "[]"),
    StateField("last", ("optional", "string")),
)


def sharing(*nodes: Node, **options: Any) -> Plan:
    return flow(*nodes, state=FIELDS, **options)


def state(driven: EngineHarness, run: int = 1, scope: int = 0) -> dict[str, Any]:
    """Return the stored state of a scope."""
    driven.drain()
    loaded = load(driven.stored, len(driven.log), final=True).state.scopes[run, scope].state
    shared: dict[str, Any] = json.loads(loaded or b"{}")
    return shared


def give(driven: EngineHarness, name: str, total: int = 1, scope: int = 0, run: int = 1) -> str | None:
    gift = json.dumps({"total": total, "seen": name, "last": name}).encode()
    return driven.settle(driven.key(name, run, scope), state=gift).refused


def test_concurrent_updates_apply_in_log_order(driven: EngineHarness) -> None:
    driven.start(sharing(task("a"), task("b"), task("c")))
    for name in ("b", "c"):
        give(driven, name, 2)
    driven.restart()
    give(driven, "a", 3)
    assert state(driven) == {"total": 7, "seen": ["b", "c", "a"], "last": "a"}
    assert driven.ended == {"r": "succeeded"}


def test_update_with_stale_token_is_ignored(driven: EngineHarness) -> None:
    driven.start(sharing(task("a")))
    old = driven.attempts[driven.key("a")]
    driven.register()  # the attempt was lost, and runs again
    late = AttemptSettled(*old.key, token=old.token, status="succeeded", value=b"1", state=b'{"total": 5}')
    assert driven.apply(late).refused is not None
    give(driven, "a")
    assert state(driven)["total"] == 1


def test_only_successful_attempt_updates_state(driven: EngineHarness) -> None:
    driven.start(sharing(task("a", retry=Retry(3, initial_ms=0))))
    driven.settle(driven.key("a"), "failed", state=b'{"total": 5}')
    driven.timers(1)
    give(driven, "a")
    assert state(driven)["total"] == 1


def test_success_after_cancel_updates_state(driven: EngineHarness) -> None:
    driven.start(sharing(task("a")))
    driven.cancel()
    give(driven, "a")
    assert driven.ended == {"r": "cancelled"}
    assert state(driven)["total"] == 1


def test_oversized_update_fails_step_and_is_discarded(driven: EngineHarness) -> None:
    driven.start(sharing(task("a"), task("b", on_failure="continue")))
    give(driven, "a")
    text = json.dumps({"total": 1, "last": "x" * MAX_STATE_BYTES}).encode()
    driven.settle(driven.key("b"), state=text)
    driven.drain()
    step = load(driven.stored, len(driven.log), final=True).state.steps[1, 0, 1]
    assert (step.status, step.out, step.state_update) == ("failed", 0, b"")
    assert step.error is not None
    assert step.error.type == "too_large"
    assert state(driven) == {"total": 1, "seen": ["a"], "last": "a"}


def test_sub_flow_has_separate_state(driven: EngineHarness) -> None:
    inner = Block("flow", "inner", (task("b"),), state=FIELDS)
    driven.start(sharing(task("a"), Node("sub", FlowAction(1)), blocks=(inner,)))
    driven.decide(driven.decides[0], "params", data=b"{}")
    give(driven, "b", 5, scope=1)
    give(driven, "a")
    assert (state(driven)["seen"], state(driven, scope=1)["seen"]) == (["a"], ["b"])


def test_retry_reverts_updates_of_rerun_steps(driven: EngineHarness) -> None:
    driven.start(sharing(task("a"), task("b"), task("c", needs=("b",)), task("d", needs=("a", "c"))))
    for name in ("b", "a", "c"):
        give(driven, name)
    driven.settle(driven.key("d"), "failed")
    assert state(driven)["seen"] == ["b", "a", "c"]
    driven.retry(1, 0, 1)
    assert state(driven) == {"total": 1, "seen": ["a"], "last": "a"}
    for name in ("b", "c", "d"):
        give(driven, name)
    assert state(driven) == {"total": 4, "seen": ["a", "b", "c", "d"], "last": "d"}


def test_resolved_step_reapplies_update_from_earlier_generation(driven: EngineHarness) -> None:
    driven.start(sharing(task("a"), task("b", needs=("a",), effect="once"), task("c", needs=("b",))))
    for name in ("a", "b"):
        give(driven, name)
    driven.settle(driven.key("c"), "failed")
    driven.retry(1, 0, 0)
    give(driven, "a")
    assert state(driven)["seen"] == ["a"]
    driven.resolve(driven.key("b"), had_effect=True)
    assert state(driven)["seen"] == ["a", "b"]


@pytest.mark.parametrize(
    ("reduce", "type_", "gifts", "result"),
    [
        ("replace", "int", [1, 3, 2], 2),
        ("append", ("list", "int"), [1, 3], [1, 3]),
        ("merge", ("table", "int"), [{"a": 1, "b": 1}, {"b": 2}], {"a": 1, "b": 2}),
        ("merge", ("list", "int"), [[1], [2, 3]], [1, 2, 3]),
        ("add", "float", [1, 0.5], 1.5),
        ("max", "int", [1, 3, 2], 3),
        ("min", "int", [2, 1, 3], 1),
    ],
)
def test_reducers(reduce: str, type_: Any, gifts: list[Any], result: Any) -> None:
    start = {"append": "[]", "add": "0", "merge": "[]" if type_[0] == "list" else "{}"}.get(reduce, "null")
    fields = (StateField("x", type_, reduce, start),)
    content = b""
    for gift in gifts:
        assert validate_update(fields, {"x": gift}) == []
        content = apply_reducers(fields, content, json.dumps({"x": gift}).encode())
    assert json.loads(content) == {"x": result}
    assert reduce in REDUCERS


def test_sum_overflow_is_rejected() -> None:
    fields = (StateField("x", "float", "add", "0"),)
    with pytest.raises(StateFull, match="larger than a number may be"):
        apply_reducers(fields, b'{"x": 1.7e308}', b'{"x": 1.7e308}')


def test_updates_are_validated() -> None:
    assert validate_update(FIELDS, {"seen": "a"}) == []
    assert validate_update(FIELDS, {"seen": ["a"]}) == ["`state.seen`: expected string, got list"]
    assert validate_update(FIELDS, {"sen": "a"}) == ["the flow declares no `sen` in [state]"]
    assert validate_update(FIELDS, [1]) == ["state update: expected a table, got list"]
