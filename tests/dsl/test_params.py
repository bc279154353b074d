"""Coercion and validation of run params."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from attrs import evolve

from graft.errors import InvalidFlow, InvalidParams
from graft.plan import Param, Plan
from graft.plan.params import limit_problems
from graft_dsl import coerce_params, compile_text

PARAMS = """
[params]
name = { type = "string", pattern = "^[a-z]+$", max = 5, doc = "who" }
count = { type = "int", default = 3, min = 1, max = 10 }
size = { type = "bytes", default = "10MiB" }
pause = { type = "duration", default = "1m 30s", max = "1h" }
day = { type = "date", default = 2026-03-01 }
level = { type = "enum", values = ["low", "high"], default = "low" }
tags = { type = "list[string]", default = ["a"], min = 1 }
any = { type = "any", default = 1 }
token = { type = "string", secret = true, default = "", pattern = "^(x.*)?" }
maybe = { type = "int?", default = 1 }
[nodes.a]
value = 1
"""


@pytest.fixture(scope="module")
def plan() -> Plan:
    return compile_text(PARAMS).plan


def problems(plan: Plan, **raw: Any) -> list[str]:
    with pytest.raises(InvalidParams) as caught:
        coerce_params(plan, raw)
    return caught.value.message.split("\n")[1:]


def test_defaults(plan: Plan) -> None:
    assert coerce_params(plan, {"name": "ann"}) == {
        "name": "ann",
        "count": 3,
        "size": 10 * 1024 * 1024,
        "pause": 90.0,
        "day": "2026-03-01",
        "level": "low",
        "tags": ["a"],
        "any": 1,
        "token": "",
        "maybe": 1,
    }


@pytest.mark.parametrize("value", ["ann\n", "ann bo", "7ann", ""])
def test_a_pattern_has_to_match_the_whole_value(plan: Plan, value: str) -> None:
    assert "does not match the pattern" in problems(plan, name=value)[0]


def test_unsafe_pattern_in_an_old_plan_is_reported(plan: Plan, monkeypatch) -> None:
    """Plans compiled before patterns were bounded may contain patterns that are now rejected."""
    old = evolve(plan.root.params[0], pattern=r"(?=x)(a+)+\1")
    assert "cannot be used" in limit_problems(old, "a" * 50)[0]
    monkeypatch.setattr("graft.plan.patterns.MAX_WORK", 200_000)
    slow = evolve(plan.root.params[0], pattern="(a|b)*a(a|b){400}", max=None)
    assert "too long" in limit_problems(slow, "".join(Random(7).choices("ab", k=60_000)))[0]


def test_command_line_strings_are_parsed(plan: Plan) -> None:
    raw = {
        "name": "bo",
        "count": "7",
        "size": "1kB",
        "pause": "5m",
        "tags": "x, y",
        "any": '{"a": [1]}',
        "maybe": "null",
    }
    coerced = coerce_params(plan, raw)
    assert (coerced["count"], coerced["size"], coerced["pause"]) == (7, 1000, 300.0)
    assert (coerced["tags"], coerced["any"], coerced["maybe"]) == (["x", "y"], {"a": [1]}, None)


def test_structured_values_are_not_reparsed(plan: Plan) -> None:
    assert coerce_params(plan, {"name": "bo", "any": "5"}, from_text=False)["any"] == "5"
    assert coerce_params(plan, {"name": "bo", "any": "5"})["any"] == 5
    assert coerce_params(plan.root.params, {"name": "bo", "tags": ["q"]})["tags"] == ["q"]


def test_all_problems_at_once(plan: Plan) -> None:
    reported = problems(plan, count="many", nmae="x", level="mid", day="yesterday")
    assert reported == [
        "  - unknown param `nmae`; did you mean `name`?",
        "  - `name` is missing (string): who",
        "  - `count`: expected int, got 'many'",
        "  - `day`: expected date such as 2026-03-01, got 'yesterday'",
        "  - `level`: expected one of 'low', 'high', got 'mid'",
    ]


@pytest.mark.parametrize(
    ("raw", "problem"),
    [
        ({"name": "ANN"}, "`name`: `ANN` does not match the pattern `^[a-z]+$`"),
        ({"name": "abcdef"}, "`name`: its length must be at most 5, got 6"),
        ({"name": "a", "count": 0}, "`count`: it must be at least 1, got 0"),
        ({"name": "a", "count": True}, "`count`: expected int, got bool"),
        ({"name": "a", "pause": "2h"}, "`pause`: it must be at most 1h, got 2h"),
        ({"name": "a", "tags": []}, "`tags`: its length must be at least 1, got 0"),
        ({"name": "a", "zzz": 1}, "unknown param `zzz`; the params are"),
    ],
)
def test_limits(plan: Plan, raw: dict[str, Any], problem: str) -> None:
    (message,) = problems(plan, **raw)
    assert message.startswith(f"  - {problem}")


def test_limit_message_distinguishes_value_from_bound() -> None:
    assert limit_problems(Param("n", "int", max=1_000_000), 1_000_001) == ["it must be at most 1000000, got 1000001"]
    assert limit_problems(Param("n", "float", min=0.5), 0.25) == ["it must be at least 0.5, got 0.25"]
    assert limit_problems(Param("n", ("optional", "bytes"), max=2**20), 2**21) == ["it must be at most 1MiB, got 2MiB"]


NUMBERS = """
[params]
share = { type = "float", values = [1, 2.5], default = 1.0 }
pause = { type = "duration", values = ["90s", "5m"], default = "90s" }
[nodes.a]
value = 1
"""


def test_allowed_numbers_match_in_any_notation() -> None:
    plan = compile_text(NUMBERS).plan
    assert coerce_params(plan, {"share": "1", "pause": 300}) == {"share": 1, "pause": 300}
    assert problems(plan, share=True, pause="2m") == [
        "  - `share`: expected float, got bool",
        "  - `pause`: it must be `1m 30s` or `5m`, not `2m`",
    ]


def test_allowed_values_must_be_scalars() -> None:
    with pytest.raises(InvalidFlow, match="`values` cannot contain lists or tables"):
        compile_text("[params.x]\ntype = 'list[int]'\nvalues = [[1]]\n[nodes.a]\nvalue = 1\n")


def test_the_value_of_a_secret_param_is_not_shown(plan: Plan) -> None:
    (problem,) = problems(plan, name="a", token="hunter2")
    assert "hunter2" not in problem


def test_unknown_param_for_a_flow_without_params() -> None:
    with pytest.raises(InvalidParams, match="the flow has none"):
        coerce_params(compile_text("[nodes.a]\nvalue = 1\n").plan, {"x": 1})


def test_default_supports_null_and_escaped_templates() -> None:
    text = """
    [params]
    path = { default = "$${HOME}/bin", values = ["$${HOME}/bin", "/bin"] }
    box = { type = { note = "string?" }, default = { note = "${ null }" } }
    [nodes.a]
    value = 1
    """
    assert coerce_params(compile_text(text).plan, {}) == {"path": "${HOME}/bin", "box": {"note": None}}


def test_an_optional_param_has_limits_and_may_still_be_null() -> None:
    text = 'params.n = { type = "int?", min = 1, default = "${ null }" }\nparams.s = { type = "string?", max = 1 }'
    plan = compile_text(f"{text}\nnodes.a.value = 1").plan
    assert coerce_params(plan, {"s": None}) == {"n": None, "s": None}
    with pytest.raises(InvalidParams, match="at least 1"):
        coerce_params(plan, {"n": 0, "s": "a"})


@pytest.mark.parametrize("value", ["2026-03-01", "12:00:00", "[1]", "{ a = 1 }", "nan"])
@pytest.mark.parametrize("type_", ["", 'type = "enum"'])
def test_enum_values_must_be_finite_scalars(type_: str, value: str) -> None:
    with pytest.raises(InvalidFlow, match=r"`enum` values must be|finite"):
        compile_text(f"[params.x]\n{type_}\nvalues = [{value}]\n[nodes.a]\nvalue = 1\n")


def test_date_param_supports_allowed_values() -> None:
    plan = compile_text("[params.x]\ntype = 'date'\nvalues = [2026-03-01]\n[nodes.a]\nvalue = 1\n").plan
    assert coerce_params(plan, {"x": "2026-03-01"}) == {"x": "2026-03-01"}


@pytest.mark.parametrize(
    ("keys", "good", "bad"),
    [("type = 'int | float'\nmin = 0.5", 1, 0), ("type = 'int | string'\npattern = 'a+'", 3, "b")],
)
def test_limits_of_a_union(keys: str, good: Any, bad: Any) -> None:
    plan = compile_text(f"[params.x]\n{keys}\n[nodes.a]\nvalue = 1").plan
    assert coerce_params(plan, {"x": good}) == {"x": good}
    with pytest.raises(InvalidParams):
        coerce_params(plan, {"x": bad})
