"""The attempts that a disconnected worker must stop because of an enclosing key or undo."""

import pytest

from graft.engine.reclaims import is_exclusive
from graft.plan import Block, Concurrency
from tests.engine.test_releases import started, task
from tests.support.plans import flow_node, plan_of

MUTEX = {"concurrency": Concurrency(("const", "k"))}


@pytest.mark.parametrize(
    ("run", "sub_flow", "expected"),
    [({}, {}, False), (MUTEX, {}, True), ({}, MUTEX, True), ({}, {"undo": task("undo")}, True)],
)
def test_the_keys_and_undos_around_a_step_make_it_exclusive(run, sub_flow, expected):
    shop = started(plan_of(flow_node("order", 1, **sub_flow), blocks=(Block("flow", "order", (task("pack"),)),), **run))
    shop.decide(shop.decides[0], "params", data=b"{}")
    (key,) = shop.attempts
    assert is_exclusive(shop.state, shop.state.steps[key]) == expected
