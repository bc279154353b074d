"""`graft resolve` and `graft retry` accurately describe what will happen to a `once` step."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.commands import Graft
from tests.support.screens import without_digest


@pytest.mark.parametrize("plan", [(), ("--plan",)])
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("r/bill", "--did", "--result", '{"n": "x"}'), "error: the result does not match `returns`"),
        (("r/bill", "--did-not", "--result", "1"), "error: a step that did not take effect cannot have a result"),
        (("r/before", "--did"), "error: run r: the step is neither uncertain nor parked"),
        (("r/after", "--did"), "error: run r: the step is neither uncertain nor parked"),
    ],
)
def test_rejected_resolution_is_not_announced(
    graft: Graft, write: Any, words: tuple[str, ...], message: str, plan: tuple[str, ...]
) -> None:
    bill = "[nodes.bill]\nneeds = ['before']\nrun = 'kill -9 $$'\neffect = 'once'\nreturns = { n = 'int' }"
    write("flow.toml", "[nodes.before]\nvalue = 1\n[nodes.after]\nneeds = ['bill']\nvalue = 1\n" + bill)
    assert graft("run", "flow.toml", "--id", "r").code == 7
    refused = graft("resolve", *words, *plan)
    assert refused.code != 0
    assert refused.err.startswith(message)


def test_retry_plan_reports_required_check_or_resolution(graft: Graft, write: Any) -> None:
    once = "needs = ['first']\nrun = 'true'\neffect = 'once'\n"
    write("flow.toml", f"[nodes.first]\nrun = 'true'\n[nodes.a]\n{once}[nodes.b]\n{once}check = {{ run = 'true' }}")
    graft("run", "flow.toml", "--id", "r")
    assert without_digest(graft("retry", "r/first", "--plan").err).splitlines()[2:] == [
        "  may run only once, so its `check` runs first: b",
        "  may run only once, so it needs `graft resolve` first: a",
    ]
