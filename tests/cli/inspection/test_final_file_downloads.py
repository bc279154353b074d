"""`graft artifacts` leaves final files out beside artifacts, and never loses a local file to one."""

import json
import shlex
from hashlib import sha256
from pathlib import Path

import pytest
from attrs import evolve

from graft.api.runs import ArtifactView
from graft.service.queries.run_views import TreeBuilder
from graft.service.runs import Runs
from tests.support.background import background_server

CONTENT = b"production\n"


@pytest.fixture
def artifacts(graft, write, tmp_path, monkeypatch):
    """Call the command for a run with an artifact and a final file. A single server stores none, so that is faked."""

    async def final_files(self, run_id):
        return [ArtifactView("build", "my settings", len(CONTENT), sha256(CONTENT).hexdigest())]

    async def read_final_file(self, run_id, digest, offset):
        return CONTENT[offset:]

    monkeypatch.setattr(Runs, "final_files", final_files)
    monkeypatch.setattr(Runs, "read_final_file", read_final_file)
    write("flow.toml", 'nodes.build = { run = "echo app > app", artifacts = ["app"] }')
    with background_server(tmp_path / "server") as address:
        assert graft("run", "flow.toml", "--id", "r", "--server", address).code == 0
        yield lambda *arguments: graft("artifacts", "r", *arguments, "--server", address)


def test_final_files_beside_artifacts_need_a_name(artifacts, graft):
    assert "my settings" in artifacts().out
    assert json.loads(artifacts("--json").out)["name"] == "app"
    assert json.loads(artifacts("ls", "build", "my settings", "--json").out)["name"] == "my settings"
    result = artifacts("get", "build")
    assert (result.code, result.out) == (0, "app\n")
    advice = shlex.split(result.err.split("`")[1])
    assert graft(*advice[1:]).out == "my settings\n"
    assert Path("my settings").read_bytes() == CONTENT


def test_a_differing_local_file_is_kept(artifacts):
    for number, edit in enumerate(["first edit", "second edit"], 1):
        Path("my settings").write_text(edit)
        assert f"my settings.~{number}~" in artifacts("get", "build", "my settings").err
    assert artifacts("get", "build", "my settings").err == ""
    assert [path.read_text() for path in sorted(Path().glob("my*"))] == ["production\n", "first edit", "second edit"]


def test_warnings_about_files_are_printed(artifacts, monkeypatch):
    run_view = TreeBuilder.run_view

    def with_warning(*arguments, **options):
        return evolve(run_view(*arguments, **options), file_warnings=("a conflict",))

    monkeypatch.setattr(TreeBuilder, "run_view", with_warning)
    for action in ("ls", "get"):
        assert "warning: a conflict" in artifacts(action).err
