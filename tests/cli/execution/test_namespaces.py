"""Selecting a namespace on the command line."""

import pytest

from graft.cli import main

FLOW = """graft = 1
name = "greet"
[params]
{param} = {{ type = "string", default = "nobody" }}
[nodes.a]
run = "echo hello $WHO"
env.WHO = "${{ params.{param} }}"
"""


@pytest.fixture
def graft(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)

    def run(command, code=0):
        result, output = main(command.split()), "".join(capfd.readouterr())
        assert result == code, output
        return output

    return run


def test_commands_see_only_the_selected_namespace(graft, tmp_path, monkeypatch):
    (tmp_path / "f.toml").write_text(FLOW.format(param="who"))
    graft("run f.toml --id same --who ann")
    graft("deploy f.toml --namespace team")
    graft("run greet --id same --who bob --namespace team")
    assert "hello ann" in graft("logs last")
    assert "hello bob" in graft("logs same --namespace team")
    assert "--namespace team" in graft("show team^same", 2)
    assert "not a valid namespace" in graft("runs --namespace Team", 2)
    monkeypatch.setenv("GRAFT_NAMESPACE", "team")
    graft("retry same --from a")
    assert "^" not in graft("runs") + graft("show same") + graft("flows")
    graft("rm same")
    assert "same" not in graft("runs")
    assert "same" in graft("runs --namespace default")


def test_a_param_named_namespace_keeps_its_flag(graft, tmp_path, monkeypatch):
    (tmp_path / "f.toml").write_text(FLOW.format(param="namespace"))
    monkeypatch.setenv("GRAFT_NAMESPACE", "team")
    graft("deploy f.toml")
    for flow, value in (("f.toml", "prod"), ("greet", "Kube_System")):
        graft(f"run {flow} --namespace {value}")
        assert f"hello {value}" in graft("logs last")
    monkeypatch.delenv("GRAFT_NAMESPACE")
    assert "GRAFT_NAMESPACE=team" in graft("run greet --namespace team", 2)
