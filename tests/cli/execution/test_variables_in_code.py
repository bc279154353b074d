"""Cache keys and approvals track the environment variables that a task or script reads."""

import pytest

CODE = """
import os
def stage():
    return os.environ.get("STAGE", "dev")
if __name__ == "__main__":
    print(stage())
"""
HEAD = 'graft = 1\noutputs.o = "${ a.out }"\n'
pytestmark = pytest.mark.parametrize(
    "action", ['python = "staged:stage"', 'run = "python3 staged.py"', 'exec = ["sh", "staged.sh"]']
)


@pytest.fixture(autouse=True)
def _scripts(write):
    write("staged.py", CODE)
    write("staged.sh", 'echo "$STAGE"')


def test_a_result_of_another_environment_is_not_reused(graft, write, monkeypatch, action):
    write("flow.toml", f'{HEAD}nodes.a = {{ {action}, cache = "1h" }}')
    for number, stage in enumerate(("staging", "prod", "staging")):
        monkeypatch.setenv("STAGE", stage)
        result = graft("run", "flow.toml")
        assert stage in result.out
        assert ("`$STAGE` changed" in result.err) == (number == 1)
    assert "taken from" in graft("show", "last").out


def test_an_approval_does_not_move_the_step_to_another_environment(graft, write, monkeypatch, action):
    write("flow.toml", f'{HEAD}nodes.gate.wait = "approval"\nnodes.a = {{ {action}, needs = ["gate"] }}')
    monkeypatch.setenv("STAGE", "staging")
    assert graft("run", "flow.toml", "--id", "r").code == 3
    monkeypatch.setenv("STAGE", "prod")
    assert "started with a different STAGE" in graft("approve", "r").err
    monkeypatch.delenv("STAGE")
    assert "started with a different STAGE" in graft("approve", "r").err
    monkeypatch.setenv("STAGE", "staging")
    assert '{"o": "staging"}' in graft("approve", "r").out
