"""Compilation of `affinity`."""

from __future__ import annotations

from pathlib import Path

import pytest

from graft.errors import InvalidFlow, PlanError
from graft.plan import decode, encode
from graft.plan.added_nodes import InvalidAddition, NextNode, plan_of_next
from graft.plan.placement import with_executor
from graft.plan.records import AffinityRule
from graft_dsl import compile_text
from tests.support.python_flows import compile_python, forget

RUN = "run = 'true'\n"


def compiled(keys="affinity = 'build'", build=RUN):
    return compile_text(f"[nodes.build]\n{build}\n[nodes.test]\n{RUN}{keys}\n[nodes.other]\n{RUN}", base=Path()).plan


def test_rule_from_a_template_orders_the_node():
    plan = compiled("use = 'near'\n[templates.near]\naffinity = 'build'")
    node = decode(encode(plan)).root.nodes[1]
    assert (node.needs, node.after, node.affinity) == ((), ("build",), (AffinityRule("same_as", "build"),))
    assert b"affinity" not in encode(compiled(""))


@pytest.mark.parametrize(
    ("keys", "build", "message"),
    [
        ("affinity = 'biuld'", RUN, "no node `biuld`"),
        ("use = 't'\n[templates.t]\naffinity.prefer.apart_from = ['x']", RUN, "no node `x`"),
        ("affinity = 'test'", RUN, "itself"),
        ("affinity = 3", RUN, "affinity"),
        ("affinity.spread = 'racks'", RUN, "spread"),
        ("affinity.group = 'g'", RUN, "without `spread`"),
        ("affinity = { same_as = 'build', apart_from = ['build'] }", RUN, "in both"),
        ("affinity = 'build'", RUN + "needs = ['test']", "cycle"),
        ("affinity = 'build'", "sleep = '1s'", "does not run on a member"),
        ("affinity = 'build'", RUN + "for_each = [1]", "several members"),
        ("affinity = 'build'", RUN + "cache = '1d'", "is cached"),
        ("affinity = 'build'", RUN + "executor = 'dask'", "external executor"),
        ("affinity = 'build'\nexecutor = 'dask'", RUN, "external executor"),
        ("affinity = 'build'\nneeds = ['build', 'other']\njoin = 'any_succeeded'", RUN, "can start before"),
        ("affinity = 'last'\n[finally.last]\n" + RUN, RUN, "can start before"),
        ("affinity = { spread = 'zones', group = 'g' }", RUN, "no other node"),
    ],
)
def test_unenforceable_rule_is_an_error(keys, build, message):
    with pytest.raises(InvalidFlow) as caught:
        compiled(keys, build)
    assert any(message in diagnostic.message for diagnostic in caught.value.diagnostics)


def test_required_rule_is_not_dropped_by_an_executor_or_a_copy():
    plan = compiled()
    with pytest.raises(PlanError, match="required `affinity`"):
        with_executor(plan, "dask")
    with pytest.raises(InvalidAddition, match="cannot wait for `build`"):
        plan_of_next(plan.root, [(plan, plan.root.nodes[1], NextNode("test", {}))])
    assert with_executor(compiled("affinity.prefer = 'build'"), "dask").root.nodes[1].executor == "dask"


def test_a_declared_parameter_keeps_its_argument(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    forget("clustering")
    Path("clustering.py").write_text(
        "from graft import flow, task\n@task\ndef fit(affinity=None, **options): ...\n"
        "@flow\ndef main():\n    fit(affinity_=fit(affinity='cosine'))\n"
    )
    first, second = compile_python("clustering.py").plan.root.nodes
    assert "cosine" in str(first.action)
    assert second.affinity == (AffinityRule("same_as", first.name),)


def test_an_option_never_disappears_into_kwargs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    forget("fitting")
    Path("fitting.py").write_text(
        "from graft import flow, task\n@task\ndef fit(**options): ...\n@flow\ndef main():\n    fit(affinity=fit())\n"
    )
    first, second = compile_python("fitting.py").plan.root.nodes
    assert second.affinity == (AffinityRule("same_as", first.name),)


def test_step_is_not_confused_with_its_namesake(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    forget("namesakes")
    Path("namesakes.py").write_text(
        "from graft import flow, scope, shell\n@flow\ndef main():\n    outer = shell('build', 'true')\n"
        "    with scope('g'):\n        shell('build', 'true')\n        shell('test', 'true', affinity=outer)\n"
    )
    with pytest.raises(InvalidFlow, match="names another step"):
        compile_python("namesakes.py")
