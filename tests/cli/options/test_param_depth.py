"""Params nest as deep as the documented limit."""

from __future__ import annotations

import pytest

from graft.api.validation import parse_params
from graft_dsl import compile_text

FLOW = 'params.p.type = "any"\nnodes.a.value = 1'


@pytest.mark.parametrize(("opening", "closing"), [("[", "]"), ('{"k":', "}")])
@pytest.mark.parametrize("depth", [200, 500, 501, 5000])
def test_the_limit_is_500_levels(graft, write, opening, closing, depth):
    value = opening * depth + "1" + closing * depth
    write("flow.toml", FLOW)
    params = write("p.json", f'{{"p": {value}}}')
    for options in (("--params-file", "p.json"), ("--p", value)):
        result = graft("run", "flow.toml", *options)
        assert (result.code, "500 levels" in result.err) == ((0, False) if depth <= 500 else (2, True))
    if depth <= 500:
        assert graft("show", "last").code == graft("show", "last", "--json").code == 0
        assert "p" in parse_params(compile_text(FLOW, filename="flow.toml").plan, params.read_bytes())
