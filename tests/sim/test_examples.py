"""Default mock results, inferred from how the flow uses them."""

from __future__ import annotations

from typing import Any

import pytest

from graft.sim.flow.mock_values import MAX_LEVELS, ValueUsage, example_value
from graft.sim.flow.sweep import FlowSimulator
from graft_dsl import compile_text

STEP = "[nodes.a]\nrun = 'a'\noutput = 'json'\n"


def calm(text: str) -> tuple[str, Any]:
    """Return the error and outputs of a fault-free run."""
    compiled = compile_text(f"graft = 1\nname = 'f'\n{text}", filename="flow.toml")
    result = FlowSimulator.of(compiled.plan, compiled.simulation).baseline
    return result.error, result.outputs


@pytest.mark.parametrize(
    ("text", "outputs"),
    [
        ("[nodes.a]\nrun = 'wc -l'\n[outputs]\nn = '${ int(strip(a.out)) + 1 }'", {"n": 2}),
        (f"{STEP}[outputs]\nn = '${{ sum([each.cents for each in a.out.lines]) }}'", {"n": 3}),
        (f"{STEP}[outputs]\nn = '${{ column(a.out, \"id\") }}'", {"n": ["text", "text 2"]}),
        (f"{STEP}[outputs]\nn = '${{ a.out.risk > 0.8 and a.out.state == \"ok\" }}'", {"n": True}),
        (f"{STEP}[outputs]\nn = '${{ [x.b for y in a.out for x in y.all] }}'", {"n": ["text", "text 2"] * 2}),
        (
            f"{STEP}[nodes.m]\nfor_each = '${{ a.out }}'\neach_key = '${{ item.id }}'\n[nodes.m.nodes.b]\n"
            "run = 'b'\nenv = { B = '${ item.to.city }' }\noutput = 'json'\n"
            "[outputs]\nn = '${ [each.b.grams * 2 for each in m.out] }'",
            {"n": [4, 4]},
        ),
        (
            f"{STEP}[nodes.b]\nrun = 'b'\noutput = 'json'\n"
            "[outputs]\nn = '${ a.out.size <= b.out.size and b.out.size / 2 > 0 }'",
            {"n": True},
        ),
    ],
)
def test_generated_result_fits_its_consumers(text: str, outputs: dict[str, Any]) -> None:
    assert calm(text) == ("", outputs)


def test_generated_params_have_the_accessed_fields() -> None:
    text = f"[params.order]\ntype = 'record'\n{STEP}[outputs]\nn = '${{ [each.id for each in params.order.lines] }}'"
    assert calm(text) == ("", {"n": ["text", "text 2"]})


def test_recursive_value_has_bounded_depth() -> None:
    one = ValueUsage()
    one.unify(one.field("next"))
    value, levels = example_value("any", one), 0
    while isinstance(value, dict):
        value, levels = value["next"], levels + 1
    assert levels == MAX_LEVELS
