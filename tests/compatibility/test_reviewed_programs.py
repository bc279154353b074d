"""Programs that were correct on 0.8.0, and that a review before the next release found broken."""

import json
import os
import subprocess
from hashlib import sha256
from pathlib import Path

import pytest

from graft.api.runs import ArtifactView
from graft.service.runs import Runs
from tests.cli.conftest import generous_limits, graft, plain_environment  # noqa: F401
from tests.compatibility.releases import V0_8_0
from tests.support.background import background_server

# ruff: noqa: F811 - the imported fixtures are parameters

FLOW = Path("flow.toml")


@pytest.mark.parametrize(("declared", "directory"), [('["app"]', "got"), ("[]", ".")])
def test_final_files_need_no_name(graft, tmp_path, monkeypatch, declared, directory):
    async def final_files(self, run_id):
        return [ArtifactView("build", "report", 2, sha256(b"ok").hexdigest())]

    async def read_final_file(self, run_id, digest, offset):
        return b"ok"[offset:]

    # A single server stores no final files.
    monkeypatch.setattr(Runs, "final_files", final_files)
    monkeypatch.setattr(Runs, "read_final_file", read_final_file)
    option = "" if declared == "[]" else f", artifacts = {declared}"
    FLOW.write_text(f'nodes.build = {{ run = "echo app > app"{option} }}')
    with background_server(tmp_path / "server") as address:
        assert graft("run", "flow.toml", "--id", "r", "--server", address).code == 0
        graft("artifacts", "r", "get", "build", "--to", directory, "--server", address)
        listed = graft("artifacts", "r", "--json", "--server", address).out
    assert Path(directory, "report").read_text() == "ok"
    assert json.loads(listed)["name"] == ("app" if option else "report")


@pytest.mark.parametrize("change", ["git init", "rename"])
def test_a_flow_whose_path_changes_keeps_its_runs(graft, change):
    directory = Path("before")
    directory.mkdir()
    (directory / FLOW).write_text("nodes.a = { run = 'echo $$' }\nnodes.b.value = '${a.out}'\noutputs.x = '${b.out}'")
    first = graft("run", str(directory))
    if change == "rename":
        directory = directory.rename("after")
    else:
        (directory / ".git").mkdir()
    again = graft("run", str(directory), "--from", "b")
    assert (again.code, again.out) == (0, first.out)


def test_a_hit_keeps_a_file_that_its_step_removes_only_when_old(graft):
    FLOW.write_text("""
        nodes.prune = { run = "mkdir -p out; find out -type f -mmin +60 -delete", cache = "1d" }
        nodes.login = { run = "test -e out/token || printf %9d $$ > out/token; cat out/token", needs = ["prune"] }
        outputs.token = "${ login.out }"
    """)
    assert graft("run", "flow.toml").code == 0
    os.utime("out/token", (0, 0))
    renewed = graft("run", "flow.toml", "--no-cache").out
    assert graft("run", "flow.toml").out == renewed


def test_a_hit_keeps_a_file_that_its_step_removes_only_when_new(graft):
    FLOW.write_text("""
        nodes.prune = { run = "mkdir -p out; find out -type f -mmin -5 -delete", cache = "1d" }
        nodes.login = { run = "test -e out/token || printf %9d $$ > out/token; cat out/token", needs = ["prune"] }
        outputs.token = "${ login.out }"
    """)
    assert graft("run", "flow.toml").code == 0
    FLOW.write_text(FLOW.read_text().replace("; cat", "; touch -t 200001010000 out/token; cat"))
    renewed = graft("run", "flow.toml").out
    assert graft("run", "flow.toml").out == renewed


PICKLED_SECRET = """
import graft

@graft.task(pickle=True)
def host(config: dict):
    return config["host"]

@graft.flow
async def main():
    name = await host({"host": "db", "token": graft.secret("TOKEN")})
    await graft.signal("go")
    return name
"""


@pytest.mark.release
@pytest.mark.slow
def test_a_run_continues_past_an_unused_secret_in_a_pickle(graft, program_of, monkeypatch):
    monkeypatch.setenv("TOKEN", "correct horse")
    Path("pickled_secret.py").write_text(PICKLED_SECRET)
    command = [*program_of(V0_8_0), "run", "pickled_secret.py", "--id", "r"]
    started = subprocess.run(command, capture_output=True, check=False)
    assert started.returncode == 3
    assert json.loads(graft("signal", "r", "go").out) == {"result": "db"}


@pytest.mark.release
@pytest.mark.slow
def test_a_preview_leaves_the_data_to_the_previous_release(graft, previous):
    FLOW.write_text("nodes.a = { run = 'test -e ready' }")
    assert subprocess.run([*previous, "run", "flow.toml", "--id", "r"], check=False).returncode == 1
    FLOW.write_text("nodes.a = { run = 'true' }")
    assert graft("upgrade", "r", "--to", "flow.toml", "--plan").code == 0
    Path("ready").touch()
    assert subprocess.run([*previous, "retry", "r"], check=False).returncode == 0
