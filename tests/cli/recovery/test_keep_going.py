"""`fail_fast = false` on the command line: summaries, prompts, retries and diagnostics."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.commands import Graft

CHECKS = """
    fail_fast = false
    [nodes.test]
    matrix = { size = ["small", "large"] }
    max_parallel = 1
    run = 'echo $SIZE >> ran; test $SIZE = large || test -e fixed'
    env = { SIZE = "${ item.size }" }
    [nodes.deploy]
    needs = ["test"]
    join = "all_done"
    run = 'echo deploy >> ran'
"""
REVIEW = """
    [nodes.review]
    wait = "approval"
    ask = "Publish the docs?"
"""


def test_a_plain_retry_repairs_a_matrix(graft: Graft, write: Any) -> None:
    write("flow.toml", CHECKS)
    assert graft("run", "flow.toml", "--id", "r").code == 1
    assert Path("ran").read_text().split() == ["small", "large"]
    Path("fixed").touch()
    result = graft("retry", "r")
    assert result.code == 0
    assert "runs again: test (its unsuccessful steps), deploy" in result.err
    assert Path("ran").read_text().split() == ["small", "large", "small", "deploy"]


def test_a_waiting_or_cancelled_run_names_its_failures(graft: Graft, write: Any) -> None:
    write("flow.toml", CHECKS + REVIEW)
    warning = "warning: already failed: test[small] (exit.1)"
    assert warning in graft("run", "flow.toml", "--id", "r").err
    assert warning in graft("inbox").out
    assert "graft cancel r" in graft("retry", "r").err
    graft("cancel", "r")
    assert warning in graft("show", "r").out


def test_a_task_receives_its_own_argument(graft: Graft, write: Any) -> None:
    source = """
        from graft import flow, task

        @task
        def named(n, fail_fast):
            assert fail_fast == "own"

        @task
        def collected(n, **options):
            assert not options

        @flow
        def checks():
            named(1, fail_fast="own")
            named.using(fail_fast=False).map([1], fail_fast="own")
            collected.map([1], fail_fast=False)
    """
    write("own_fail_fast.py", source)
    result = graft("run", "own_fail_fast.py")
    assert result.code == 0, result.err


@pytest.mark.parametrize(
    ("name", "source", "message"),
    [
        ("flow.toml", '[nodes.a]\nrun = "true"\nfail_fast = false', "requires a group, `for_each` or `matrix`"),
        (
            "async_fail_fast.py",
            "from graft import flow\n@flow(fail_fast=False)\nasync def checks(): ...",
            "an async flow cannot have `fail_fast`",
        ),
    ],
)
def test_a_setting_without_effect_is_rejected(graft: Graft, write: Any, name: str, source: str, message: str) -> None:
    write(name, source)
    assert message in graft("check", name).err
