"""`graft check --live` of a flow, and what operators see of a run that no longer replays."""

import json
from pathlib import Path

from graft.usercode.loaded_modules import unload_directory
from graft.usercode.pinned_code import use_code

FLOW = """\
import graft

@graft.task
async def save(name: str) -> str:
    return name

@graft.flow
async def publish(name: str) -> str:
    await save({inner})
    await graft.signal("go")
    return name

@graft.flow
async def post(title: str = "a b"{params}) -> str:
    await save({outer})
    return await publish(title)
"""
# The flow cannot read a file, but a library can behave differently after an upgrade.
LIBRARY_CALL = "__import__('slugs').slug(title)"


def write_flow(outer="title", inner="name", params=""):
    Path("blog.py").write_text(FLOW.format(outer=outer, inner=inner, params=params))
    # The compiler is a fork of this process, which has also run the flow.
    unload_directory(str(Path.cwd()))
    use_code(b"")


def start(graft, flow, *run_ids, flags=()):
    for run_id in run_ids:
        result = graft("run", flow, "--id", run_id, "--title", f"the {run_id}", *flags)
        assert result.code == 3, result.err


def report(result):
    return json.loads(result.out.splitlines()[-1])


def test_a_file_is_checked_against_the_unfinished_runs_and_their_sub_flows(graft):
    write_flow()
    start(graft, "blog.py:post", "r1", "r2")
    same = graft("check", "blog.py:post", "--live")
    assert (same.code, same.out.splitlines()[-1]) == (0, "blog.py:post: 2 unfinished runs: 2 replayed")
    assert graft("check", "post", "--live").out == "post: 2 unfinished runs: 2 replayed\n"

    write_flow(inner="name.upper()")
    changed = graft("check", "blog.py:post", "--live")
    assert changed.code == 1
    assert "2 runs cannot continue with this code: r1, r2\n  r1/publish/" in changed.out
    assert "THE R1" in changed.out
    # The runs keep their own code.
    assert graft("check", "post", "--live").code == 0
    assert graft("signal", "r1", "go").code == 0


def test_params_that_the_file_cannot_take_are_a_problem(graft):
    write_flow()
    start(graft, "blog.py:post", "r1")
    write_flow(params=", *, author: str")
    result = graft("check", "blog.py:post", "--live", "--json")
    (problem,) = report(result)["problems"]
    assert (result.code, problem["verdict"], problem["runs"]) == (1, "incompatible", ["r1"])
    assert "author" in problem["detail"]


def test_a_flow_without_a_history_is_not_reported_as_replayed(graft, write):
    write("gate.toml", "graft = 1\nname = 'gate'\nnodes.hold.wait = 'approval'\n")
    assert graft("run", "gate.toml").code == 3
    assert graft("check", "gate", "--live").out == "gate: 1 unfinished run: 1 had no async flow to replay\n"


def test_a_wrong_name_or_location_is_an_error(graft, write):
    write("gate.toml", "graft = 1\nname = 'gate'\nnodes.only.value = 1\n")
    assert graft("check", "gate.toml", "--live").code == 2
    assert not Path(".graft").exists()
    assert graft("run", "gate.toml").code == 0
    assert graft("check", "gate", "--live") == (0, "gate: no unfinished runs\n", "")
    for arguments in (["gaet"], ["gate", "--namespace", "other"]):
        result = graft("check", *arguments, "--live")
        assert result.code == 2
        assert "is not deployed at this location, and has no runs there" in result.err
