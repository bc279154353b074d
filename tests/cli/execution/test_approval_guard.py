"""Neither an upgrade nor downtime gets a run past an approval."""

from __future__ import annotations

from pathlib import Path

import pytest

BY = ', by = ["name:ann", "name:bob"]'
OK = f'ok = {{ needs = ["build"], wait = "approval", ask = "Ship?"{BY} }}'
FLOW = f"""[nodes]
build = {{ run = "echo 9" }}
{OK}
ship = {{ needs = ["ok", "build"], run = "touch shipped" }}
"""
NESTED = FLOW.replace(OK, f'ok = {{ needs = ["build"], nodes.inner = {{ wait = "approval", ask = "Ship?"{BY} }} }}')
CONDITIONAL = FLOW.replace(BY, BY + ", when = \"${ build.out == '9' }\"")
SHIP = 'ship = { needs = ["ok", "build"]'
BYPASSES = [
    (BY, ""),
    ("name:bob", "role:author"),
    ("ok", "fine"),
    (OK, "ok = { value = 1 }"),
    (f'"approval", ask = "Ship?"{BY}', '"signal"'),
    (f"{OK}\n{SHIP}", 'ship = { needs = ["build"]'),
    ("ok = {", "ok = { when = false,"),
    ("ok = {", "ok = { for_each = [],"),
    ("ok = {", 'ok = { join = "all_succeeded",'),
    (BY, BY + ', timeout = "1ms", on_timeout = "skip"'),
    (BY, BY + ', timeout = "1ms", on_timeout = { value = { approved = true } }'),
    (BY, BY + ', on_failure = "continue"'),
    ('ok = { needs = ["build"]', 'no = { value = 1, when = "${ 1 > 2 }" }\nok = { needs = ["no"]'),
    (SHIP, 'ship = { needs = ["build"]'),
    (SHIP, 'send = { needs = ["build"]'),
    (SHIP, SHIP + ', join = "any_succeeded"'),
    (SHIP, SHIP + ', join = "all_done"'),
    (SHIP, 'ship = { env.S = "${ ok.status }"'),
    (SHIP + ",", "[finally]\nship = {"),
]


@pytest.mark.parametrize("flow", [FLOW, NESTED, CONDITIONAL], ids=["flat", "nested", "conditional"])
def test_an_upgrade_cannot_bypass_a_restricted_approval(graft, write, flow):
    write("flow.toml", flow)
    assert graft("run", "flow.toml", "--id", "r").code == 3
    for old, new in [("echo 9", "echo 1")] if flow is CONDITIONAL else BYPASSES:
        if old in flow:
            # The compiler would refuse an approval for which no step waits.
            audit = '\n[nodes.audit]\nneeds = ["ok"]\nrun = "true"' if old.startswith(SHIP) else ""
            write("flow.toml", flow.replace(old, new) + audit)
            assert "may not answer ok" in graft("upgrade", "r", "--to", "flow.toml").err, new
    assert not Path("shipped").exists()


def test_cancelling_and_keeping_do_not_lift_the_restriction(graft, write):
    write("flow.toml", FLOW)
    graft("run", "flow.toml", "--id", "r")
    graft("cancel", "r")
    write("flow.toml", FLOW.replace(BY, ""))
    assert "may not answer ok" in graft("upgrade", "r", "--to", "flow.toml", "--keep", "ok").err


@pytest.mark.parametrize("flow", [FLOW, NESTED], ids=["flat", "nested"])
def test_other_changes_need_no_approver(graft, write, flow):
    write("flow.toml", flow)
    graft("run", "flow.toml", "--id", "r")
    for old, new in [
        ("echo 9", "echo 1"),
        ('"Ship?"', '"Really?", timeout = "1d"'),
        (', "name:bob"', ""),
        ("touch shipped", "touch sent"),
        ('ok = { needs = ["build"]', 'lint = { run = "true" }\nok = { needs = ["build", "lint"]'),
        ("ship =", "send ="),
    ]:
        write("flow.toml", flow := flow.replace(old, new))
        result = graft("upgrade", "r", "--to", "flow.toml")
        assert result.code == 3, result.err


@pytest.mark.parametrize("version", [10, 11])
def test_an_approval_expires_while_no_process_runs(graft, write, monkeypatch, downtime, version):
    write("flow.toml", FLOW.replace(BY, ', timeout = "1h"'))
    with monkeypatch.context() as patch:
        patch.setattr("graft.member.embedded.engine.CLUSTER_VERSION", version)
        graft("run", "flow.toml", "--id", "r")
    downtime(7200)
    assert graft("inbox").out == ""
    assert graft("approve", "r/ok").code != 0
    assert not Path("shipped").exists()


def test_an_approval_in_a_sub_flow_is_guarded_with_its_params(graft, write):
    flow = 'nodes.sub = { flow = "sub.toml", with.amount = 900 }'
    sub = 'params.amount.type = "int"\n' + FLOW.replace(BY, BY + ', when = "${ params.amount > 500 }"')
    write("flow.toml", flow)
    write("sub.toml", sub)
    assert graft("run", "flow.toml", "--id", "r").code == 3
    for outer, inner in ((flow.replace("900", "1"), sub), (flow, sub.replace(BY, ""))):
        write("flow.toml", outer)
        write("sub.toml", inner)
        assert "may not answer sub/ok" in graft("upgrade", "r", "--to", "flow.toml").err


@pytest.mark.parametrize(
    "map_key", ["", 'for_each = ["a"], ', 'for_each = { "a/b" = 1 }, '], ids=["step", "map", "keys"]
)
def test_an_approval_that_a_step_added_is_guarded(graft, write, map_key):
    write(
        "gates.py",
        """
        from graft import NodeResult
        def add(by: list[str]) -> NodeResult[int]:
            return NodeResult(1, nodes={"ok": {"wait": "approval", "ask": "Ship?", "by": by}})
        """,
    )
    flow = f"""[nodes]
    plan = {{ {map_key}python = "gates:add", with.by = ["name:ann"], expands = true }}
    ship = {{ needs = ["plan"], run = "touch shipped" }}
    """
    write("flow.toml", flow)
    assert graft("run", "flow.toml", "--id", "r").code == 3
    for _ in ("waiting", "cancelled"):
        for old, new in (("name:ann", "role:author"), ('needs = ["plan"], ', ""), ("plan", "other")):
            write("flow.toml", flow.replace(old, new))
            assert "may not answer plan/ok" in graft("upgrade", "r", "--to", "flow.toml").err
        graft("cancel", "r")
    write("flow.toml", flow.replace("shipped", "sent"))
    assert graft("upgrade", "r", "--to", "flow.toml").code == 3
