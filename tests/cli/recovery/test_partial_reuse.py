"""`--from` and `--only` treat stale steps as a retry does, and compare only the params behind what they reuse."""

from pathlib import Path

import pytest

STAGES = """
    [nodes.prepare]
    run = "cat settings; echo prepare >> ran"
    effect = "pure"
    [nodes.report]
    needs = ["prepare"]
    run = "echo report >> ran"
    effect = "{effect}"
    [nodes.train]
    needs = ["prepare"]
    run = "echo train >> ran"
"""
INSTALL = """
    params = {{ prefix = {{ default = "usual" }}, level = {{ default = "1" }} }}
    [nodes.configure]
    run = "echo configure >> ran"
    {configure}
    [nodes.build]
    needs = ["configure"]
    join = "all_done"
    run = "echo build >> ran"
    {build}
    [nodes.install]
    needs = ["build"]
    run = 'echo "$PREFIX" >> ran; test "$PREFIX" != broken'
    env.PREFIX = "${{ params.prefix }}"
"""


def take_executed():
    names = sorted(Path("ran").read_text().split())
    Path("ran").write_text("")
    return names


@pytest.mark.parametrize(
    ("option", "effect", "executed"),
    [("--from", "pure", ["prepare", "report", "train"]), ("--from", "idempotent", []), ("--only", "pure", [])],
)
def test_from_reruns_a_stale_step_if_that_repeats_no_effect(graft, write, option, effect, executed):
    write("flow.toml", STAGES.format(effect=effect))
    write("settings", "1")
    assert graft("run", "flow.toml").code == 0
    take_executed()
    write("settings", "2")
    result = graft("run", "flow.toml", option, "train")
    assert (result.code, take_executed()) == (0 if executed else 2, executed)
    assert "settings, which prepare reads," in result.err


def test_a_changed_variable_makes_a_reused_step_stale(graft, write, monkeypatch):
    write("flow.toml", "[nodes.a]\nrun = 'echo $SEED'\n[nodes.b]\nneeds = ['a']\nrun = 'true'")
    monkeypatch.setenv("SEED", "1")
    assert graft("run", "flow.toml").code == 0
    monkeypatch.setenv("SEED", "2")
    assert "error: $SEED, which a reads, changed" in graft("run", "flow.toml", "--from", "b").err


@pytest.mark.parametrize("reader", ['env.LEVEL = "${ params.level }"', "when = \"${ params.level == '1' }\""])
def test_only_the_params_behind_the_reused_steps_must_be_equal(graft, write, reader):
    write("flow.toml", INSTALL.format(configure=reader, build=""))
    assert graft("run", "flow.toml", "--id", "equal").code == 0
    take_executed()
    assert graft("run", "flow.toml", "--only", "install", "--prefix", "other").code == 0
    assert "no earlier run" in graft("run", "flow.toml", "--only", "install", "--level", "2").err
    assert take_executed() == ["other"]
    assert "from run equal" in graft("run", "flow.toml", "--only", "install").err


def test_a_result_that_a_run_with_other_params_has_undone_is_not_reused(graft, write):
    write("flow.toml", INSTALL.format(configure="", build="undo.run = 'true'"))
    assert graft("run", "flow.toml", "--id", "first").code == 0
    assert graft("run", "flow.toml", "--from", "install", "--prefix", "other", "--id", "copy").code == 0
    assert graft("run", "flow.toml", "--prefix", "broken", "--id", "undoer").code == 1
    assert "build was undone in run undoer" in graft("run", "flow.toml", "--only", "install").err
    assert "build was undone in run undoer" in graft("retry", "copy", "--from", "install").err
