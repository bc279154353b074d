"""The `rate` of `concurrency`."""

import pytest

from graft.errors import InvalidFlow
from graft.plan.pools import NO_LIMIT
from graft_dsl import compile_text


@pytest.mark.parametrize(
    ("options", "limit", "warnings"),
    [
        ("rate = '5/s'", NO_LIMIT, []),
        ("rate = '5/s', limit = 1, when_full = 'cancel_running'", 1, []),
        ("rate = '5/s', when_full = 'cancel_running'", NO_LIMIT, ["GR212", "GR212"]),
    ],
)
def test_a_rate_implies_no_limit_on_a_flow_or_a_node(options, limit, warnings):
    compiled = compile_text(
        f"concurrency = {{ {options} }}\nnodes.a = {{ run = 'true', concurrency = {{ {options} }} }}"
    )
    root = compiled.plan.root
    assert root.concurrency == root.nodes[0].concurrency
    assert (root.concurrency.limit, root.concurrency.rate) == (limit, (5, 1000))
    assert [warning.code for warning in compiled.warnings] == warnings


@pytest.mark.parametrize("rate", ["'0/s'", "'fast'", "5"])
def test_an_invalid_rate_is_an_error(rate):
    with pytest.raises(InvalidFlow, match="rate"):
        compile_text(f"concurrency.rate = {rate}\nnodes.a.run = 'true'")
