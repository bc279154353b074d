"""Editing one task of a module leaves the results of the others usable."""

import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from graft.usercode.loaded_modules import unload_if_changed
from tests.support.background import background_server
from tests.support.matrices import release_except

FLOW = """
from graft import flow, task
STEP = 1
@task
def first(x: int) -> int: return x + STEP
@task
def second(xs: list[int]) -> int: return {}["k"]
@task
def third(x: int) -> int: return x * 10
@flow
def chain(): return third(second(first.map([1, 2])))
"""
FIX = '{}["k"]', "sum(xs)"


def edit(old, new):
    Path("chain.py").write_text(Path("chain.py").read_text().replace(old, new))
    unload_if_changed(Path())  # the commands run in this process


def result(outcome):
    assert outcome.code == 0, outcome.err
    return json.loads(outcome.out)["result"]


@pytest.mark.parametrize("is_remote", release_except([False, True], in_ci={0}))
def test_from_reuses_the_tasks_that_an_edit_does_not_reach(graft, write, tmp_path_factory, is_remote):
    write("chain.py", FLOW)
    with ExitStack() as stack:
        at = ("--server", stack.enter_context(background_server(tmp_path_factory.mktemp("s")))) if is_remote else ()
        assert graft("run", "chain.py", *at).code == 1
        edit(*FIX)
        assert ("graft upgrade" in graft("retry", "last", "--plan", *at).err) == is_remote  # a bundle has the old code
        assert result(graft("run", "chain.py", "--from", "second", *at)) == 50
        edit("* 10", "* 100")
        assert result(graft("run", "chain.py", "--from", "third", *at)) == 500
        edit("STEP = 1", "STEP = 2")
        refused = graft("run", "chain.py", "--from", "third", *at).err
        assert "which first runs" in refused
        assert "which second runs" not in refused


@pytest.mark.slow
def test_retry_reports_a_changed_plan_and_each_step_is_compared_with_the_version_it_ran(graft, write):
    write("chain.py", FLOW)
    graft("run", "chain.py", "--id", "r")
    edit(*FIX)
    edit("[1, 2]", "[3]")
    retried = graft("retry", "r")
    assert result(retried) == 50
    assert "graft upgrade r --to chain.py:chain" in retried.err
    assert result(graft("upgrade", "r", "--to", "chain.py:chain")) == 40
    assert "upgrade" not in graft("retry", "r", "third", "--plan").err
    write("chain.py", FLOW.replace("[1, 2]", "[3]"))  # as the run began, but `second` succeeded with other code
    refused = graft("run", "chain.py", "--from", "third").err
    assert "which second runs" in refused
    assert "which first runs" not in refused


@pytest.mark.slow
def test_cache_keys_follow_the_function(graft, write):
    def run():
        return result(graft("run", "chain.py")), graft("events", "last").out.count("taken from")

    write("chain.py", FLOW.replace(*FIX).replace("@task", "@task(cache='1d')"))
    assert run() == (50, 0)
    assert run() == (50, 4)
    edit("STEP = 1", "STEP = 2")
    assert run() == (70, 0)
    edit("* 10", "* 100")
    assert run() == (700, 3)
    edit("STEP = 2", "STEP = 3")
    assert run() == (900, 0)
