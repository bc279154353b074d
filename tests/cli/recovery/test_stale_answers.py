"""Warnings about stale steps when a wait is answered, or when a copied project is retried."""

import shutil
from pathlib import Path

import pytest

import graft as sdk
from graft.errors import RunConflict

FLOW = """
take_turns = false
params.stage.type = "string"
[nodes.build]
run = 'cat app.src > bundle.txt; echo $STAGE >> bundle.txt; echo build >> calls.log'
env.STAGE = "${ params.stage }"
%s
[nodes.review]
needs = ["build"]
%s
[nodes.deploy]
needs = ["review"]
run = "cat bundle.txt > deployed.txt"
"""
APPROVAL = 'wait = "approval"\nask = "Deploy?"'
SIGNAL = 'wait = "signal"'
ANSWERS = [(APPROVAL, ("approve", "prod")), (SIGNAL, ("signal", "prod", "review"))]
STALE = "warning: bundle.txt, which build writes, has changed"


@pytest.fixture
def start(graft, write):
    def start_runs(wait, *stages, options=""):
        write("app.src", "app")
        write("flow.toml", FLOW % (options, wait))
        for stage in stages:
            assert graft("run", "flow.toml", "--id", stage, "--stage", stage).code == 3

    return start_runs


@pytest.mark.parametrize(("wait", "answer"), ANSWERS, ids=["approve", "signal"])
def test_an_answer_warns_before_it_counts_and_reruns_nothing(graft, start, monkeypatch, wait, answer):
    monkeypatch.setenv("GRAFT_STALE", "keep" if wait == APPROVAL else "rerun")
    start(wait, "prod", "staging", options='effect = "pure"')
    result = graft(*answer)
    assert result.code == 0
    assert result.err.startswith(STALE)
    assert result.err.count(STALE) == 1
    assert Path("calls.log").read_text().split() == ["build", "build"]


def test_an_approval_is_refused_after_the_overwrite_of_another_run(graft, start, write):
    answer = ("approve", "prod")
    start(APPROVAL, "prod", "staging")
    write("app.src", "An edited input does not hide the overwrite.")
    result = graft(*answer)
    assert result.code == 2
    assert "run staging has overwritten bundle.txt" in result.err
    assert "`graft cancel prod` and then `graft retry prod --from build`" in result.err
    graft("cancel", "prod")
    assert graft("retry", "prod", "--from", "build").code == 3
    assert graft(*answer).code == 0
    assert "prod" in Path("deployed.txt").read_text()


@pytest.mark.parametrize("edited", ["app.src", "bundle.txt"])
def test_the_policy_to_fail_accepts_an_edit_by_the_user(graft, start, write, monkeypatch, edited):
    start(APPROVAL, "staging", "prod")
    write(edited, "edited")
    monkeypatch.setenv("GRAFT_STALE", "fail")
    result = graft("approve", "prod")
    assert result.code == 0
    assert result.err.startswith(f"warning: {edited}, which build")


def test_a_rejection_is_never_refused(graft, start, monkeypatch):
    start(APPROVAL, "prod", "staging")
    monkeypatch.setenv("GRAFT_STALE", "fail")
    assert "rejected prod/review" in graft("reject", "prod").err


@pytest.mark.parametrize("wait", [APPROVAL, SIGNAL], ids=["approve", "signal"])
def test_an_answer_from_python_warns(start, capsys, wait):
    start(wait, "prod", "staging")
    try:
        run = sdk.get_run("prod")
        if wait == APPROVAL:
            with pytest.raises(RunConflict, match="run staging has overwritten"):
                run.approve()
            run.approve(on_stale="keep")
        else:
            run.signal("review")
        assert STALE in capsys.readouterr().err
        run.result()
    finally:
        sdk.shutdown()


@pytest.fixture
def original(graft, write, tmp_path, monkeypatch):
    directory = write("original/flow.toml", "nodes.wait.run = 'test -e ../up'").parent
    monkeypatch.chdir(directory)
    assert graft("run", "flow.toml", "--id", "ci").code == 1
    return directory


def test_a_retry_in_a_copy_does_not_work_in_the_original_unasked(graft, original, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(original, tmp_path / "copy", symlinks=True))
    for accepted, code in (("", 2), ("1", 1)):
        monkeypatch.setenv("GRAFT_ACCEPT_ENVIRONMENT", accepted)
        preview, result = graft("retry", "ci", "--plan"), graft("retry", "ci")
        assert (preview.code == 2, result.code) == (code == 2, code)
        assert f"works in the original, {original}" in result.err


def test_a_retry_from_elsewhere_or_with_moved_data_is_no_copy(graft, original, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert "the original" not in graft("retry", "ci", "--data", "original/.graft").err
    (original / ".graft").rename("data")
    assert "the original" not in graft("retry", "ci", "--data", "data").err
