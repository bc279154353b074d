"""Whole flows whose jobs work in copies of the run's directories."""

import json
import os
import subprocess
import sys
import zipfile

import pytest

from graft.executors.jobs.stores import open_store
from graft.usercode.environments.store import DIRECTORY_VARIABLE
from graft_dsl import compile_file
from tests.executors.acceptance import TIMEOUT_SECONDS, Engine, WithProject
from tests.member.server.harness import Field
from tests.support.s3 import s3_bucket
from tests.support.terminals import environment

pytestmark = pytest.mark.slow

FLOW = """
defaults.executor = "remote"
state.total = { type = "int", reduce = "add" }
outputs = { text = "${ last.out }", total = "${ state.total }" }
[nodes.cached]
run = "echo cached >> @HERE/calls; cat input.txt > output.txt"
output = "file"
output_path = "output.txt"
cache = "1d"
[nodes.plan]
python = "steps:plan"
with.file = "${ cached.out }"
expands = true
[nodes.added]
when = false
python = "steps:crash"
effect = "once"
check = "steps:check"
check_delay = "0s"
[nodes.last]
executor = "process"
run = 'cat "$FILE" "$GRAFT_SCRATCH/checked"'
env.FILE = "${ plan.out }"
"""
STEPS = """
import os
from pathlib import Path
from graft import Next, NodeResult

def plan(ctx, file: Path) -> NodeResult[Path]:
    assert "graft-job-" in __file__
    (path := ctx.scratch / "planned").write_text(file.read_text())
    return NodeResult(path, state={"total": 2}, next_nodes=[Next("added")])

def crash(): os.kill(os.getpid(), 9)
def check(ctx): return (ctx.scratch / "checked").write_text("checked")
"""
OUTPUTS = {"text": "input checked", "total": 2}
BY_VALUE = """
import graft

def main(factor):
    @graft.task
    def scale(number: int) -> int: return number * factor
    @graft.flow
    def scaled(): return {"result": scale(6)}
    print(graft.run(scaled, executor="remote"))

main(7)
"""
WITH_HEADER = """\
# /// script
# dependencies = ["tiny @ file://@HERE/tiny-1-py3-none-any.whl"]
# ///
outputs.answer = "${ work.out }"
nodes.work = { executor = "remote", python = "tiny:answer" }
"""


@pytest.fixture
def engine(tmp_path):
    return Engine({"type": "detached", "directory": str(tmp_path / "engine"), "shared_filesystem": False})


def write_flow(project):
    for name, text in {"flow.toml": FLOW, "steps.py": STEPS, "input.txt": "input "}.items():
        project.write(text, name)


class TestInCopies(WithProject):
    @pytest.mark.release
    def test_files_state_added_nodes_checks_and_the_cache_on_s3(self, project):
        write_flow(project)
        with s3_bucket("job-features") as url:
            project.configure(store=url, pass_environment=["AWS_*"])
            project.variables |= {name: text for name, text in os.environ.items() if name.startswith("AWS_")}
            for _ in range(2):
                assert json.loads(project.graft("run", "flow.toml")) == OUTPUTS
            assert (project.calls(), open_store(url).names("")) == (["cached"], [])

    @pytest.mark.release
    def test_a_cached_command_depends_on_the_project_and_the_variables_of_its_caller(self, project):
        step = """run = 'cat "$(echo tnuoma | rev)"; date +%N', executor = "remote", cache = "1d" """
        (project.directory / "flow.toml").write_text(f"nodes.a = {{ {step} }}\noutputs.a = '${{ a.out }}'")
        results = []
        for amount, mode in ("1a", "1a", "2a", "2b"):
            (project.directory / "amount").write_text(amount)
            project.variables["MODE"] = mode
            results.append(json.loads(project.graft("run", "flow.toml"))["a"])
        assert [results.index(result) for result in results] == [0, 0, 2, 3]

    async def test_a_bundled_run_on_a_member(self, project, tmp_path, monkeypatch):
        for path in project.variables["PYTHONPATH"].split(":"):
            monkeypatch.syspath_prepend(path)
        write_flow(project)
        field, plan = Field(tmp_path, "a"), compile_file(project.directory / "flow.toml").plan
        settings = {"executors": {"remote": project.settings}, "engine.lease": "60s"}
        async with field.together("a", **settings), field.client() as client:
            await client.start(plan, bundle=project.directory, run_id="r")
            view = await client.wait("r")
            assert view.outputs == OUTPUTS, view.error

    @pytest.mark.release
    def test_a_task_that_is_stored_by_value(self, project):
        options = {"cwd": project.directory, "env": environment() | project.variables, "timeout": TIMEOUT_SECONDS}
        assert "'result': 42" in subprocess.check_output([sys.executable, "-c", BY_VALUE], text=True, **options)

    @pytest.mark.release
    def test_a_declared_environment(self, project):
        with zipfile.ZipFile(project.root / "tiny-1-py3-none-any.whl", "w") as wheel:
            wheel.writestr("tiny.py", "def answer(): return 42")
            wheel.writestr("tiny-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: tiny\nVersion: 1\n")
            wheel.writestr("tiny-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            wheel.writestr("tiny-1.dist-info/RECORD", "")
        project.variables |= {"UV_OFFLINE": "1", DIRECTORY_VARIABLE: str(project.root / "environments")}
        project.configure(python=sys.executable, pass_environment=["UV_*"])
        project.write(WITH_HEADER)
        assert json.loads(project.graft("run", "flow.toml")) == {"answer": 42}
