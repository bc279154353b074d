"""A retry or an upgrade of a run that was started with `--only` or `--from` keeps its selection."""

from pathlib import Path

import pytest

FLOW = """
    [nodes.checkout]
    run = "echo checkout >> ran"
    [nodes.build]
    needs = ["checkout"]
    run = "echo build >> ran"
    [nodes.lint]
    run = "echo lint >> ran"
    [nodes.test]
    needs = ["build"]
    run = "echo test >> ran; test ! -e broken"
    [nodes.release]
    needs = ["test", "lint"]
    run = "echo release >> ran"
    [outputs]
    released = "${ release.out }"
"""


def fail_partial_run(graft, write, flow=FLOW, option="--only"):
    write("flow.toml", flow)
    assert graft("run", "flow.toml").code == 0
    Path("broken").touch()
    assert graft("run", "flow.toml", option, "test", "--id", "part").code != 0
    Path("broken").unlink()
    Path("ran").unlink()


def executed():
    return set(Path("ran").read_text().split())


def announced(result):
    (line,) = (line for line in (result.out + result.err).splitlines() if "runs again:" in line)
    return {entry.split()[0] for entry in line.partition(":")[2].split(",")}


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ([], {"test"}),
        (["--from", "test"], {"test"}),
        (["--from", "build"], {"checkout", "build", "test"}),
        (["--from", "release"], {"test", "lint", "release"}),
    ],
)
def test_a_retry_runs_an_excluded_node_only_if_it_is_named_or_needed(graft, write, options, expected):
    fail_partial_run(graft, write)
    result = graft("retry", "part", *options)
    assert result.code == 0
    assert executed() == announced(result) == expected
    assert "has changed" not in result.err


@pytest.mark.parametrize("retry", ["", 'retry = { attempts = 1, then = "pause" }'], ids=["failed", "parked"])
def test_an_upgrade_does_not_run_an_excluded_node_even_if_that_has_changed(graft, write, retry):
    flow = FLOW.replace("[nodes.test]", f"[nodes.test]\n{retry}")
    fail_partial_run(graft, write, flow)
    write("flow.toml", flow.replace("broken", "fixed").replace("[nodes.lint]", "[nodes.lint]\nfor_each = [1, 2]"))
    result = graft("upgrade", "part", "--to", "flow.toml")
    assert result.code == 0
    assert executed() == announced(result) == {"test"}


def test_a_retry_keeps_the_reused_results_that_follow_a_skipped_node(graft, write):
    flow = FLOW.replace("[nodes.checkout]", "[nodes.checkout]\nwhen = \"run.id == 'never'\"")
    fail_partial_run(graft, write, flow.replace("[nodes.build]", '[nodes.build]\njoin = "all_done"'), "--from")
    result = graft("retry", "part")
    assert result.code == 0
    assert executed() == announced(result) == {"test", "release"}


@pytest.mark.parametrize("needs", [["test"], ["test", "lint"]])
@pytest.mark.parametrize("has_partial_run", [False, True])
def test_a_node_that_a_failure_has_blocked_does_not_count_as_skipped(graft, write, needs, has_partial_run):
    flow = f"""
        fail_fast = false
        nodes.lint.run = "true"
        nodes.build.run = "test -e fixed"
        nodes.test = {{ needs = ["build"], run = "true" }}
        nodes.deploy = {{ needs = {needs}, run = "touch deployed" }}
    """
    write("flow.toml", flow)
    assert graft("run", "flow.toml").code == 1
    if has_partial_run:  # It leaves out `test`, so the failed run would decide.
        assert graft("run", "flow.toml", "--only", "lint").code == 0
    result = graft("run", "flow.toml", "--only", "deploy")
    assert result.code == 2
    assert "has results for test (" in result.err
    assert not Path("deployed").exists()


@pytest.mark.parametrize("option", ["--only", "--from"])
@pytest.mark.parametrize(
    ("backup", "needs", "code"),
    [
        ('run = "false", on_failure = "continue"', ["verify", "scan"], 2),
        ('wait = "approval", timeout = "1ms", on_timeout = "skip"', ["verify", "scan"], 2),
        ('wait = "approval", timeout = "1ms", on_timeout = "skip"', ["backup", "scan"], 2),
        ('wait = "approval", timeout = "1ms", on_timeout = "skip", for_each = [1]', ["backup", "scan"], 2),
        ('run = "true", when = "run.id == \'never\'"', ["verify", "scan"], 0),
    ],
)
def test_a_partial_run_does_not_get_past_a_blocked_dependency(graft, write, option, backup, needs, code):
    flow = f"""
        nodes.backup = {{ {backup} }}
        nodes.verify = {{ needs = ["backup"], run = "true" }}
        nodes.scan.run = "true"
        nodes.purge = {{ needs = {needs}, run = "touch purged" }}
    """
    write("flow.toml", flow)
    assert graft("run", "flow.toml").code == 0
    Path("purged").unlink(missing_ok=True)
    assert graft("run", "flow.toml", option, "purge").code == code
    assert Path("purged").exists() == (code == 0)


def test_a_merge_after_a_caught_failure_can_run_alone(graft, write):
    flow = """
        nodes.fetch = { run = "false", catch = [{ on = ["*"], to = "yesterday" }] }
        nodes.parse = { needs = ["fetch"], run = "true" }
        nodes.yesterday.run = "true"
        nodes.publish = { needs = ["parse", "yesterday"], run = "echo publish >> ran" }
    """
    write("flow.toml", flow)
    assert graft("run", "flow.toml").code == 0
    assert graft("run", "flow.toml", "--only", "publish").code == 0
    assert Path("ran").read_text().split() == ["publish", "publish"]


def test_a_step_behind_an_expired_wait_says_how_to_run_it(graft, write):
    flow = "nodes.hurry = { wait = 'signal', timeout = '1ms', on_timeout = 'skip' }\nnodes.keep.sleep = '50ms'\n"
    write("flow.toml", flow + "nodes.go = { value = 1, needs = ['hurry', 'keep'] }")
    assert 'join = "all_done"' in graft("run", "flow.toml").err
