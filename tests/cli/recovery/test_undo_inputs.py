"""An undo reads the inputs that its step ran with, whatever a retry or an upgrade has replaced since."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.matrices import release_except

HEAD = '[nodes]\npick = { run = "cat target" }\ngate = { needs = ["pick"], run = "test ! -e closed" }\n'
UNDO = 'undo.run = "echo $X >> undone"'
INHERITED = f'run = "true", env.X = "${{ pick.out }}", {UNDO}'
SHAPES = {
    "inherited": INHERITED,
    "explicit": f'run = "true", undo.env.X = "${{ pick.out }}", {UNDO}',
    "cwd": 'run = "true", cwd = "${ pick.out }", undo.run = "basename $PWD >> ../undone"',
    "group": f"nodes.inner = {{ {INHERITED} }}",
    "map": f"for_each = [1], {INHERITED}",
    "python": 'run = "true", undo = { python = "cleanup:undo", with.x = "${ pick.out }" }',
}


@pytest.fixture
def deploy(graft, write):
    def run_flow(node, rest=""):
        write("target", "old")
        for name in ("old", "new"):
            Path(name).mkdir()
        write("cleanup.py", f"import pathlib\ndef undo(x): pathlib.Path({str(Path.cwd())!r}, 'undone').write_text(x)")
        write("flow.toml", f'{HEAD}deploy = {{ needs = ["gate"], {node} }}\n{rest}')
        result = graft("run", "flow.toml", "--id", "r")
        assert result.code in (0, 3), result.err
        write("target", "new")

    return run_flow


def undone():
    return Path("undone").read_text().split()


@pytest.mark.matrix
@pytest.mark.parametrize("shape", release_except(SHAPES, in_ci={0, 2, 4, 5}))
@pytest.mark.parametrize("result", ["discarded", "replaced"])
def test_a_retry_does_not_change_what_is_undone(graft, deploy, shape, result):
    deploy(SHAPES[shape])
    Path("closed").touch()
    if result == "discarded":
        Path("target").unlink()
    assert graft("retry", "r", "--from", "pick").code == 1
    assert undone() == ["old"]


@pytest.mark.parametrize(
    "node",
    [
        'flow = "sub.toml", with.x = "${ pick.out }"',
        f'for_each = "${{ [pick.out] }}", run = "test $X = old", env.X = "${{ item }}", {UNDO}',
    ],
    ids=["param", "item"],
)
def test_a_failed_rerun_leaves_the_earlier_effect_to_undo(graft, write, deploy, node):
    step = f'run = "test $X = old", env.X = "${{ params.x }}", {UNDO}'
    write("sub.toml", f'params.x.type = "string"\nnodes.inner = {{ {step} }}')
    deploy(node)
    assert graft("retry", "r", "--from", "pick").code == 1
    assert undone() == ["old"]


def test_a_successful_rerun_is_undone_with_its_new_inputs(graft, deploy):
    deploy(INHERITED, 'verify = { needs = ["deploy"], run = "grep old target" }')
    assert graft("retry", "r", "--from", "pick").code == 1
    assert undone() == ["new"]


@pytest.mark.parametrize("options", [(), ("--keep", "deploy")])
def test_upgrades_change_the_undo_command_but_not_what_it_inherits(graft, write, options):
    flow = """[nodes]
    gate = { wait = "approval", ask = "first" }
    deploy = { needs = ["gate"], run = "true", cwd = "old", env.X = "old", undo.run = "false" }
    pause = { needs = ["deploy"], wait = "signal" }
    """
    for name in ("old", "new"):
        Path(name).mkdir()
    write("flow.toml", flow)
    graft("run", "flow.toml", "--id", "r")
    graft("approve", "r/gate")
    flow = flow if options else flow.replace("first", "second")
    for old, new in (("old", "new"), ("false", "echo $X $(basename $PWD) >> ../undone")):
        write("flow.toml", flow := flow.replace(old, new))
        assert graft("upgrade", "r", "--to", "flow.toml", *options).code == 3
    graft("cancel", "r")
    assert undone() == ["old", "old"]
    assert "new" not in graft("show", "r", "deploy.undo").out


def test_an_undo_waits_if_its_inputs_were_too_large_to_save(graft, deploy, monkeypatch):
    monkeypatch.setattr("graft.engine.driver.state.undo_inputs.MAX_BYTES", 10)
    deploy(INHERITED)
    Path("closed").touch()
    result = graft("retry", "r", "--from", "pick")
    assert (result.code, "too large" in result.err, Path("undone").exists()) == (3, True, False)
