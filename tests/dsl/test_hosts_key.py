"""The flow key `hosts`."""

from __future__ import annotations

import pytest

from graft.errors import InvalidFlow
from graft.plan.hooks import hook_plan
from graft.plan.migration import align_plan, compare_plans
from graft.use_cases.explanations.plan_diff import diff_plans
from graft_dsl import compile_file, compile_text
from tests.support.python_flows import compile_python, exported, forget

STEP = "[nodes.step]\nrun = 'true'\n"
PRIVATE, SHARED = (compile_text(f"hosts = '{hosts}'\n{STEP}").plan for hosts in ("private", "shared"))
PYTHON = """\
from graft import flow, shell

@flow(hosts={inner!r})
def inner():
    shell("true")

@flow(hosts={outer!r})
def outer():
    inner()
"""


@pytest.fixture
def python_flow(tmp_path, monkeypatch):
    def write(outer, inner):
        (tmp_path / "hosted.py").write_text(PYTHON.format(outer=outer, inner=inner))
        return "hosted.py:outer"

    monkeypatch.chdir(tmp_path)
    yield write
    forget("hosted")


def test_hosts_are_private_by_default():
    assert compile_text(STEP).plan == PRIVATE
    assert (PRIVATE.hosts, SHARED.hosts) == ("private", "shared")


@pytest.mark.parametrize("value", ["'share'", "'Shared'", "''", "true", "2", "['a', 'b']"])
def test_invalid_value_is_rejected_with_the_choices(value):
    with pytest.raises(InvalidFlow, match=r"(?s)flow.toml:1:.*private.*shared"):
        compile_text(f"hosts = {value}\n{STEP}")


def test_python_flow_keeps_its_hosts_when_exported(python_flow, tmp_path):
    target = python_flow("shared", "shared")
    compiled = compile_python(target)
    assert (compiled.plan.hosts, compiled.warnings) == ("shared", ())
    for name, text in exported(target).items():
        (tmp_path / name).write_text(text)
    assert compile_file(tmp_path / "outer.toml").plan == compiled.plan


def test_ignored_hosts_of_a_python_sub_flow_are_reported_at_its_decorator(python_flow):
    [warning] = compile_python(python_flow("shared", "private")).warnings
    assert (warning.code, warning.line) == ("GR212", 3)


@pytest.mark.parametrize("leaf", ["", "private", "shared"])
@pytest.mark.parametrize("root", ["", "private", "shared"])
def test_root_flow_decides_for_sub_flows_at_any_depth(tmp_path, root, leaf):
    (tmp_path / "root.toml").write_text((root and f"hosts = '{root}'\n") + "[nodes.a]\nflow = 'middle.toml'")
    (tmp_path / "middle.toml").write_text("[nodes.b]\nflow = 'leaf.toml'")
    (tmp_path / "leaf.toml").write_text((leaf and f"hosts = '{leaf}'\n") + STEP)
    compiled, expected = compile_file(tmp_path / "root.toml"), root or "private"
    assert compiled.plan.hosts == expected
    message = f"`hosts` has no effect in a sub-flow: it uses the {expected} hosts of `root`"
    assert [warning.message for warning in compiled.warnings] == ([] if leaf in ("", expected) else [message])


def test_hooks_use_the_hosts_of_their_flow():
    plan = compile_text(f"hosts = 'shared'\n{STEP}[on.failure]\nrun = 'true'").plan
    assert hook_plan(plan, plan.hooks[0]).hosts == "shared"


def test_diff_shows_a_change_of_hosts():
    assert [change.facts for change in diff_plans(PRIVATE, SHARED)] == [{"hosts": ("private", "shared")}]


@pytest.mark.parametrize(("old", "new"), [(PRIVATE, SHARED), (SHARED, PRIVATE)])
def test_upgrade_takes_the_new_hosts_and_changes_no_step(old, new):
    assert align_plan(old, new) == new
    assert compare_plans(old, new, (), ()) == compare_plans(old, old, (), ())
