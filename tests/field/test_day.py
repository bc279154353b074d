"""The driver of the field tests finds what it counts. These tests install nothing."""

import sys
from pathlib import Path

import pytest

from tests.field.day import ACTIONS, Tally, run_day
from tests.field.project import NAMES, Action, Project, load_project
from tests.field.workspace import Workspace

# The key of `stale` omits its file, and that of `eager` has one that it does not read.
FLOW = """
nodes.eager = { run = "true", cache = { key = ["file:data"], ttl = "1d" } }
nodes.stale = { run = "cp data product", cache = { key = ["${ 'v1' }"], ttl = "1d" }, needs = ["eager"] }
"""


@pytest.mark.parametrize("name", NAMES)
def test_project_defines_the_whole_day(name):
    project = load_project(name)
    assert tuple(project.actions) == ACTIONS
    assert {step for action in project.actions.values() for step in action.affects} <= set(project.commands)


@pytest.mark.release
@pytest.mark.slow
def test_planted_wrong_result_and_needless_miss_are_found(tmp_path, monkeypatch):
    monkeypatch.setattr("tests.field.day.ACTIONS", ["edit-data"])
    project = Project(
        name="planted",
        files={"flow.toml": FLOW, "data": "old"},
        branch="touch README",
        inspect="cat product",
        actions={"edit-data": Action(run="printf new > data", affects=["stale"])},
    )
    workspace = Workspace(project, tmp_path / "day")
    workspace.create()
    tally = Tally()
    run_day(workspace, Path(sys.executable).with_name("graft"), tally)
    assert tally.wrong_results == ["edit-data: products 'old', but without Graft 'new'"]
    (miss,) = tally.needless_misses
    assert miss.startswith("edit-data: eager: ran because ")
    assert tally.expected_hits == 3


def test_warning_is_needless_unless_the_action_expects_it():
    tally = Tally()
    action = Action(affects=[], useful_warnings=["--from"])
    tally.count_warnings("revert", action, "  warning: use --from load\n")
    tally.count_warnings("rerun", action, "warning: one\n    0.10s  rerun  warning: two\n    │ warning: a tool's\n")
    assert tally.needless_warnings == ["rerun: one", "rerun: two"]
    assert tally.noisy_runs == 1
