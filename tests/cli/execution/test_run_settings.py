"""`graft run -j N` and `--keep-going`, which belong to the run and not to its plan."""

import json
import os
from pathlib import Path

import pytest

EXCLUSIVE = "mkdir lock && sleep 0.05 && rmdir lock"
"""A command that fails if another copy of it is running."""

OVERLAPPING = f"""
    nodes.gate.run = "test ! -e broken"
    nodes.items = {{ needs = ["gate"], for_each = [1, 2, 3], run = "{EXCLUSIVE}" }}
    nodes.group = {{ needs = ["gate"], nodes.inner.run = "{EXCLUSIVE}" }}
    nodes.sub = {{ needs = ["gate"], flow = "sub.toml" }}
"""
FAILING = """
    nodes.gate.run = "test ! -e broken"
    nodes.bad = { needs = ["gate"], fail = "broken" }
    nodes.first = { needs = ["gate"], run = "true" }
    nodes.second = { needs = ["first"], run = "touch finished" }
"""


@pytest.mark.parametrize("command", [["retry", "one"], ["upgrade", "one", "--to", "flow.toml"]], ids=lambda c: c[0])
@pytest.mark.parametrize(("flow", "option", "code"), [(OVERLAPPING, "-j1", 0), (FAILING, "--keep-going", 1)])
def test_a_setting_outlasts_a_retry_and_an_upgrade(graft, write, command, flow, option, code):
    write("sub.toml", f'nodes.inner.run = "{EXCLUSIVE}"')
    write("flow.toml", flow)
    Path("broken").touch()
    assert graft("run", option, "flow.toml", "--id", "one").code == 1
    Path("broken").unlink()
    if command[0] == "upgrade":
        write("flow.toml", flow + "nodes.new.value = 1")
    result = graft(*command)
    assert result.code == code, result.err
    assert "has changed" not in result.err
    assert Path("finished").exists() == (flow is FAILING)


def test_the_limit_is_reached(graft, write):
    meet = "touch $OWN; until test -e a -a -e b; do sleep 0.02; done"
    write("flow.toml", f'nodes.meet = {{ for_each = ["a", "b"], run = "{meet}", env.OWN = "${{ item }}" }}')
    assert graft("run", "flow.toml", "-j", "2").code == 0


def test_the_settings_do_not_change_the_nodes_for_a_later_run(graft, write):
    write("flow.toml", 'nodes.a.nodes.inner.run = "true"\nnodes.b = { needs = ["a"], run = "true" }')
    assert graft("run", "flow.toml", "-j", "1", "--keep-going", "--id", "one").code == 0
    assert graft("run", "flow.toml", "--id", "one").code == 0
    assert graft("run", "flow.toml", "--from", "b", "-j", "2").code == 0


def test_params_keep_their_flags_and_steps_do_not_inherit_the_variables(graft, write, monkeypatch):
    flow = """
        params = { keep_going.default = "", j.default = 0 }
        nodes.third = { needs = ["second"], run = 'echo $OWN > seen', env.OWN = "${ params.keep_going }${ params.j }" }
    """
    write("flow.toml", flow + FAILING)
    monkeypatch.setenv("GRAFT_KEEP_GOING", "1")
    monkeypatch.setenv("GRAFT_MAX_PARALLEL", "1")
    assert graft("run", "flow.toml", "--keep-going", "far", "--j", "7").code == 1
    assert Path("seen").read_text() == "far7\n"
    assert not os.environ.keys() & {"GRAFT_KEEP_GOING", "GRAFT_MAX_PARALLEL"}


def test_an_async_flow_takes_a_limit_but_cannot_keep_going(graft, write):
    flow = f"""
        import asyncio
        import subprocess
        from graft import flow, task

        @task
        def work(number: int) -> int:
            subprocess.run("{EXCLUSIVE}", shell=True, check=True)
            return number

        @flow
        async def limited():
            return sum(await asyncio.gather(work(1), work(2), work(3)))
    """
    write("limited_flow.py", flow)
    result = graft("run", "limited_flow.py", "-j", "1")
    assert json.loads(result.out) == {"result": 6}, result.err
    assert "async flow" in graft("run", "limited_flow.py", "--keep-going").err


@pytest.mark.parametrize("limit", ["0", "-1", "many", "99999999999"])
def test_an_invalid_limit_is_explained(graft, write, limit):
    write("flow.toml", "nodes.a.value = 1")
    result = graft("run", "flow.toml", "-j", limit)
    assert result.code == 2
    assert "Invalid value for '-j'".lower() in result.err.lower()
