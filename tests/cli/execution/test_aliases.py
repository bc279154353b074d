"""`--alias`, `@NAME`, and the links between runs on the command line."""

import json
import os
from pathlib import Path

import pytest

from graft.dispatch.environment_fingerprints import ENVIRONMENTS

GATE = """\
    graft = 1
    name = "gate"
    params.n.default = 0
    nodes.go.wait = "signal"
    outputs.value = "${ go.out }"
"""
FAMILY = """\
    import graft
    from graft.errors import RunConflict

    @graft.flow
    async def child() -> int:
        return await graft.signal("go")

    @graft.flow
    async def parent() -> int:
        first = await graft.astart(child, {}, id="first")
        try:
            await graft.astart(child, {})
        except RunConflict as error:
            graft.publish(hint=error.hint)
        return await first.result()
"""


def listed(graft):
    return [json.loads(line) for line in graft("runs", "--json").out.splitlines()]


ENTITIES = """\
    import os
    import graft

    @graft.task
    def read_variable() -> str:
        return os.environ["CARRIER"]

    @graft.flow
    async def stock() -> None:
        request = await anext(graft.requests("reserve"))
        await request.reply(1)
        await read_variable()

    @graft.flow
    async def shipment() -> str:
        return await read_variable()

    @graft.flow
    async def order() -> str:
        return await graft.arun(shipment)
"""


@pytest.mark.release
def test_a_failed_run_blocks_its_alias_until_it_is_dismissed(graft, write):
    write("entities.py", ENTITIES)
    start = ("run", "entities.py:stock", "--alias", "mug")
    assert graft(*start).code == 3
    graft("request", "@mug", "reserve")
    refused = graft(*start)
    assert refused.code == 2
    assert f"graft dismiss {listed(graft)[0]['run']}" in refused.err
    assert "blocks its alias" in graft("inbox").out
    assert graft("dismiss", "@mug").code == 0
    assert graft(*start).code == 3


@pytest.mark.release
def test_a_child_is_retried_in_the_environment_of_its_parents_retry(graft, write, monkeypatch):
    write("entities.py", ENTITIES)
    assert graft("run", "entities.py:order", "--id", "r").code == 1
    monkeypatch.setenv("CARRIER", "post")
    assert json.loads(graft("retry", "r").out) == {"result": "post"}


@pytest.mark.release
def test_a_command_reports_the_run_to_which_it_has_passed_a_message(graft, write):
    write("twice.toml", GATE + "    nodes.done.wait = 'signal'\n")
    graft("deploy", "twice.toml")
    for value in "12":
        graft("signal", "@cart", "go", value, "--start", "gate")
    first = graft("signal", "@cart", "done")
    assert json.loads(first.out) == {"value": 1}
    assert "leaves 1 started run unfinished" in first.err
    assert json.loads(graft("signal", "@cart", "done").out) == {"value": 2}


def test_an_alias_names_successive_runs(graft, write):
    write("gate.toml", GATE)
    assert graft("run", "gate.toml", "--alias", "cart").code == 3
    again = graft("run", "gate.toml", "--alias", "cart")
    assert (again.code, "nothing was started" in again.err) == (3, True)
    for arguments, problem in [
        (["--n", "1"], "which has different params"),
        (["--id", "r"], "both an id and an alias"),
        (["--only", "go"], "cannot be used with an alias"),
    ]:
        refused = graft("run", "gate.toml", "--alias", "cart", *arguments)
        assert (refused.code, problem in refused.err) == (2, True), refused
    assert len(os.listdir(Path(".graft", ENVIRONMENTS))) == 1  # none is left for the runs that were not created
    assert "alias cart" in graft("show", "@cart").out
    assert "signal: go" in graft("show", "@cart/go").out
    assert "no run has the alias `car`" in graft("show", "@car").err
    assert json.loads(graft("signal", "@cart", "go", "1").out) == {"value": 1}

    assert graft("deploy", "gate.toml").code == 0
    assert json.loads(graft("signal", "@cart", "go", "2", "--start", "gate").out) == {"value": 2}
    assert [run["alias"] for run in listed(graft)] == ["cart", "cart"]


def test_a_param_keeps_the_flag_and_steps_do_not_inherit_the_variable(graft, write, monkeypatch):
    write(
        "f.toml",
        """\
        graft = 1
        params.alias.type = "string"
        nodes.a = { run = "printenv GRAFT_ALIAS || echo unset", output = "text" }
        outputs = { param = "${ params.alias }", seen = "${ a.out }" }
        """,
    )
    monkeypatch.setenv("GRAFT_ALIAS", "nightly")
    result = graft("run", "f.toml", "--alias", "bob")
    assert result.code == 0, result.err
    assert json.loads(result.out) == {"param": "bob", "seen": "unset"}
    assert listed(graft)[0]["alias"] == "nightly"


@pytest.mark.slow
def test_links_and_the_limit_on_descendants(graft, write, monkeypatch):
    write("cli_family.py", FAMILY)
    monkeypatch.setenv("GRAFT_ENGINE__MAX_DESCENDANTS", "0")
    assert "must be a positive integer" in graft("run", "cli_family.py:parent").err
    monkeypatch.setenv("GRAFT_ENGINE__MAX_DESCENDANTS", "1")
    assert graft("run", "cli_family.py:parent", "--id", "r").code == 3
    assert "engine.max_descendants" in json.loads(graft("state", "r").out)["hint"]

    assert [(run["run"], run["starter"], run["awaited_run"]) for run in listed(graft)] == [
        ("first", "r", None),
        ("r", None, "first"),
    ]
    assert "from run r" in graft("show", "first").out
    assert graft("show", "r").out.count("run: first") == 2
    steps = map(json.loads, graft("show", "r", "--json").out.splitlines()[1:])
    assert [step["other_run"] for step in steps] == [None, "first", None, "first"]
    assert "`graft signal first go`" in graft("explain", "r").out
    assert "peer" not in graft("graph", "--run", "r").out + graft("show", "r/start_child").out

    graft("cancel", "r")
    preview = graft("retry", "r", "--from", "start_child", "--plan")
    assert "uses the same run and sends nothing again: start_child" in preview.err
