"""Nodes that still run downstream of a caught failure (GR218)."""

from __future__ import annotations

import pytest

from graft_dsl import compile_text

PAYMENT = """
[nodes.order]
value = 1
[nodes.pay]
run = 'true'
catch = [{ on = ['exit'], to = 'declined' }]
[nodes.declined]
run = 'true'
[nodes.pack]
needs = ['pay']
run = 'true'
[nodes.label]
needs = ['pack']
run = 'true'
"""


def warning_messages(text: str) -> list[str]:
    return [warning.message for warning in compile_text(text).warnings if warning.code == "GR218"]


@pytest.mark.parametrize(
    ("ship", "warned"),
    [
        ("needs = ['label']\nenv = { N = '${ order.out }' }", True),
        ("needs = ['label', 'order']", True),
        ("needs = ['label']", False),  # the skip propagates
        ("needs = ['label', 'pack']", False),
        ("needs = ['pay', 'label', 'order']", False),
        ("needs = ['label', 'order']\njoin = 'all_succeeded'", False),
        ("needs = ['label', 'order']\njoin = 'all_done'", False),  # explicit opt-in
        ("needs = ['label', 'declined']", False),  # both branches join here
        ("needs = ['label', 'order']\nwhen = \"pay.status == 'succeeded'\"", False),
        ("env = { N = \"${ default(label.out, '') + str(order.out) }\" }", False),  # explicit fallback
    ],
)
def test_warns_if_a_node_runs_despite_a_caught_failure(ship: str, warned: bool) -> None:
    assert len(warning_messages(f"{PAYMENT}[nodes.ship]\nrun = 'true'\n{ship}")) == warned


def test_reference_inside_a_group_is_a_dependency_of_the_group() -> None:
    ship = "[nodes.ship]\nneeds = ['label']\n[nodes.ship.nodes.a]\nvalue = '${ order.out }'"
    assert warning_messages(PAYMENT + ship) == [
        "`ship` still runs when a failure of `pay` is caught: "
        "its dependency `label` is skipped, which does not block it"
    ]


def test_conditional_skip_does_not_warn() -> None:
    review = "[nodes.review]\nwhen = 'order.out > 1'\nrun = 'true'\n"
    assert warning_messages(f"{PAYMENT}{review}[nodes.ship]\nneeds = ['review', 'order']\nrun = 'true'") == []
