"""A retry stops before it repeats the old definition of a step that the flow's file has fixed."""

from pathlib import Path

import pytest

from tests.support.terminals import graft_process

FLOW = """
    nodes.first.run = "echo first >> ran"
    nodes.archive = { needs = ["first"], run = "echo archive >> ran; test -e typo" }
    nodes.later = { needs = ["archive"], run = "echo later >> ran" }
"""
PYTHON_FLOW = """
    from pathlib import Path
    import graft

    @graft.task
    def archive(name: str) -> None:
        Path(name).stat()

    @graft.flow
    def main():
        archive("typo")
"""


@pytest.mark.parametrize(
    ("old", "new", "options"),
    [
        ("-e typo", "-e ran", ()),
        ('typo" }', 'typo", timeout = "1h" }', ()),
        ("echo first", "echo 1st", ("--from", "first")),
    ],
)
def test_a_retry_stops_if_the_file_has_changed_its_step(graft, write, old, new, options):
    write("flow.toml", FLOW)
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("flow.toml", FLOW.replace(old, new))
    result = graft("retry", "r", *options)
    assert (result.code, Path("ran").read_text().split()) == (2, ["first", "archive"])
    assert f"`{' '.join(['graft upgrade r --to flow.toml', *options])}` uses the new one" in result.err
    write("typo", "")
    assert graft("retry", "r", *options, "--force").code == 0


def test_an_edit_of_another_step_does_not_stop_a_retry(graft, write):
    write("flow.toml", FLOW)
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("flow.toml", FLOW.replace("echo later", "echo LATER").replace('typo" }', 'typo", doc = "Pack it." }'))
    write("typo", "")
    result = graft("retry", "r")
    assert (result.code, "flow.toml has changed" in result.err) == (0, True)


def test_a_bulk_retry_stops_too(graft, write):
    write("flow.toml", FLOW)
    assert graft("run", "flow.toml", "--id", "r").code == 1
    write("flow.toml", FLOW.replace("typo", "ran"))
    assert "has changed archive" in graft("retry", "--all", "--yes").err


def test_a_retry_stops_if_a_python_flow_has_changed_the_arguments(tmp_path, write):
    write("flow.py", PYTHON_FLOW)
    assert graft_process("run", "flow.py", "--id", "r", cwd=tmp_path)[0] == 1
    write("flow.py", PYTHON_FLOW.replace("typo", "flow.py"))
    code, _, errors = graft_process("retry", "r", cwd=tmp_path)
    assert (code, "`graft upgrade r --to flow.py:main` uses the new one" in errors) == (2, True)
