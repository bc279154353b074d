"""Commands in real environments, which uv builds offline from wheels that these tests write."""

import os
import re
import shutil
import subprocess
import sys
import zipfile
from contextlib import contextmanager

import pytest
from uv import find_uv_bin

from tests.support.forking import graft_command
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

STEPS = """
import os, tiny
def record():
    with open(os.environ["SEEN"], "a") as file:
        print(tiny.VERSION, file=file)
"""
COMMAND = """run = "python -c 'import steps; steps.record()'" """
NODES = f"""
graft = 1
[nodes.thread]
python = "steps:record"
cache = "1h"
[nodes.process]
python = "steps:record"
executor = "process"
[nodes.shell]
{COMMAND}
"""


def header(*dependencies):
    return f"# /// script\n# dependencies = {list(dependencies)}\n# ///\n"


class Project:
    def __init__(self, root):
        self.root, self.directory = root, root / "project"
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith(("UV_", "GRAFT_"))}
        self.variables["GRAFT_IMPORT_SECONDS"] = os.environ["GRAFT_IMPORT_SECONDS"]
        self.variables |= {"UV_OFFLINE": "1", "UV_PYTHON": sys.executable, "PATH": os.defpath}
        paths = {"UV_FIND_LINKS": "wheels", "UV_CACHE_DIR": "uv", "GRAFT_ENVIRONMENT_CACHE": "cache", "SEEN": "seen"}
        self.variables |= {name: str(root / path) for name, path in paths.items()}
        self.write("steps.py", STEPS)
        (root / "wheels").mkdir()
        for version in "12":
            with zipfile.ZipFile(root / f"wheels/tiny-{version}-py3-none-any.whl", "w") as wheel:
                info = f"tiny-{version}.dist-info"
                wheel.writestr("tiny.py", f"VERSION = {version}")
                wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: tiny\nVersion: {version}\n")
                wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
                wheel.writestr(f"{info}/RECORD", "")

    def write(self, name, text):
        (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / name).write_text(text)

    def start(self, line, output=subprocess.PIPE):
        command = [*graft_command(), *line.split()]
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": subprocess.STDOUT}
        return subprocess.Popen(command, cwd=self.directory, env=self.variables, text=True, **streams)

    def graft(self, line, code=0):
        with self.start(line) as process:
            output = process.communicate()[0]
        assert process.returncode == code, output
        return output

    def uv(self, line):
        subprocess.run([find_uv_bin(), *line.split()], cwd=self.directory, env=self.variables, check=True)

    def lock(self, requirement):
        self.write("pyproject.toml", f'[project]\nname = "p"\nversion = "1"\ndependencies = ["{requirement}"]')
        self.uv("lock")

    def seen(self):
        file = self.root / "seen"
        text = file.read_text().replace("\n", "")
        file.write_text("")
        return text

    @contextmanager
    def member(self, builds):
        settings = f"--set resources.worker_environment=SEEN --set resources.build_environments={builds}"
        settings += " --name a --set discovery.founders=a --set resources.worker_processes=1 --set engine.lease=60s"
        line, log = f"serve --plaintext --data ../member-{builds} --listen 127.0.0.1:0 {settings}", self.root / "log"
        with log.open("w") as output, self.start(line, output) as process:
            try:
                until_sync(lambda: "joined the cluster" in log.read_text() or process.poll() is not None)
                assert process.poll() is None, log.read_text()
                yield "--server " + re.search(r"listens on (127\.0\.0\.1:\d+)", log.read_text())[1]
            finally:
                process.terminate()


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_header_applies_to_steps_hooks_and_cache_keys(project):
    project.write("flow.toml", header("tiny==1", "graft-flow") + NODES + f"[on.success]\n{COMMAND}")
    outputs = [process.communicate()[0] for process in [project.start("check flow.toml") for _ in range(2)]]
    assert all("ok" in output for output in outputs), outputs
    assert "".join(outputs).count("building") == 1
    project.graft("run flow.toml")
    assert project.seen() == "1111"
    project.graft("run flow.toml")
    assert project.seen() == "111"
    project.write("flow.toml", header("tiny==2") + NODES)
    project.graft("run flow.toml")
    assert project.seen() == "222"
    project.graft("run flow.toml --only shell")
    assert project.seen() == "2"


@pytest.mark.release
def test_python_flow(project):
    flow = "import graft, steps\n@graft.task\ndef work(): steps.record()\n@graft.flow\ndef main(): work()\n"
    project.write("flow.py", flow)
    assert sys.executable in project.graft("check flow.py", 2)
    project.write("flow.py", header("tiny==3") + flow)
    assert "tiny==3" in project.graft("check flow.py", 2)
    project.write("flow.py", header("tiny==1") + flow)
    project.write("flow.flowtest.toml", "[tests.succeeds]")
    for line in ("run flow.py --ephemeral", "sim flow.py --seeds 1", "test flow.py"):
        project.graft(line)
    script = [sys.executable, "-c", "import graft; graft.run('flow.py')"]
    subprocess.run(script, cwd=project.directory, env=project.variables, check=True)
    assert project.seen() == "11"


@pytest.mark.release
def test_retry_reads_a_new_header_and_the_original_env_file(project):
    project.write("late.py", "import os\nos.environ['SEEN']\ndef work(token):\n    import steps; steps.record()")
    project.write("prod.env", f"SEEN={project.variables.pop('SEEN')}\nTOKEN=very-secret-value")
    flow = """graft = 1
        secrets.token.env = "TOKEN"
        nodes.a = { python = "late:work", with.token = "${ secrets.token }" }
    """
    project.write("flow.toml", flow)
    assert sys.executable in project.graft("run flow.toml --env-file prod.env", 1)
    project.write("flow.toml", header("tiny==1") + flow)
    assert "warning" not in project.graft("retry last")
    assert project.seen() == "1"
    (project.directory / "prod.env").unlink()
    assert "needs its env file" in project.graft("retry last a", 2)


@pytest.mark.release
def test_project_environment_is_used_but_never_changed(project):
    def snapshot():
        files = (project.directory / ".venv").rglob("*")
        return {file: file.stat().st_mtime_ns for file in files if file.is_file() and file.suffix != ".pyc"}

    project.write("flow.toml", NODES)
    project.uv("venv")
    project.uv("pip install --python .venv tiny==1")
    before = snapshot()
    project.graft("run flow.toml")
    assert project.seen() == "111"
    project.lock("tiny==2")
    project.graft("run flow.toml")
    assert project.seen() == "222"
    assert snapshot() == before


@pytest.mark.release
def test_satisfied_header_builds_nothing_and_provides_python(project):
    project.write("flow.toml", header("trio") + """graft = 1\nnodes.a.run = "python -c 'import trio'" """)
    project.graft("run flow.toml")
    assert not (project.root / "cache").exists()


def write_flows_for_a_member(project):
    project.write("flow.toml", header("tiny==1") + NODES)
    project.write("flows/flow.toml", NODES)
    shutil.copy(project.directory / "steps.py", project.directory / "flows")
    project.lock("tiny==2")
    project.write("unused.toml", header("tiny==3") + 'graft = 1\nnodes.a.run = "true"')


@pytest.mark.release
def test_member_builds_only_if_enabled(project):
    write_flows_for_a_member(project)
    with project.member("false") as server:
        for flow in ("flow.toml", "flows"):
            assert "resources.build_environments" in project.graft(f"run {flow} {server}", 1)
        # A flow that merely lies in a project may not need its packages.
        project.write("flows/unused.toml", 'nodes.a.run = "true"')
        project.graft(f"run flows/unused.toml {server}")


@pytest.mark.release
def test_member_builds_headers_and_locked_projects(project):
    write_flows_for_a_member(project)
    with project.member("true") as server:
        project.variables["GRAFT_ENVIRONMENT_CACHE"] += "-client"
        project.graft(f"run flow.toml {server}")
        assert project.seen() == "111"
        project.graft(f"run flows {server}")
        assert project.seen() == "222"
        project.graft(f"run flow.toml --no-bundle --no-cache {server}")
        assert project.seen() == "111"
        assert "uv cannot build" in project.graft(f"run unused.toml {server}", 2)


@pytest.mark.release
def test_dev_cluster_builds_without_a_setting(project):
    project.write("flow.toml", header("tiny==1") + NODES)
    with project.start("dev --members 1 --data ../dev") as process:
        try:
            assert any(line.rstrip().endswith(", leader") for line in process.stdout)
            command = ["sh", "-c", '. ../dev/env && "$0" -m graft run flow.toml', sys.executable]
            subprocess.run(command, cwd=project.directory, env=project.variables, check=True)
        finally:
            process.terminate()
            process.communicate()
    assert project.seen() == "111"


@pytest.mark.release
def test_restored_runs_with_equal_plans_keep_their_own_headers(project):
    for version in "12":
        project.write(f"v{version}.toml", header(f"tiny=={version}") + f'graft = 1\nname = "x"\nnodes.a.{COMMAND}')
        project.graft(f"run v{version}.toml --id v{version}")
    project.graft("backup ../backup")
    shutil.rmtree(project.directory / ".graft")
    project.graft("restore ../backup .graft")
    for version in "12":
        project.graft(f"retry v{version} --from a")
    assert project.seen() == "1212"


@pytest.mark.parametrize("text", [header("tiny==3"), '# /// script\n# requires-python = "<3"\n# ///\n'])
def test_an_environment_that_cannot_be_built_stops_the_run(project, text):
    project.write("flow.toml", text + 'nodes.a.run = "touch began"')
    output = project.graft("run flow.toml", 2)
    assert "script header" in output
    assert "GRAFT_PYTHON_ENVIRONMENT=off" in output
    assert not (project.directory / "began").exists()
    project.variables["GRAFT_PYTHON_ENVIRONMENT"] = "off"
    project.graft("run flow.toml")


def test_a_malformed_header_is_only_a_warning(project):
    project.write("flow.toml", '# /// script\nnodes.a.run = "true"')
    assert re.search("warning: .*script header", project.graft("run flow.toml"))


@pytest.mark.release
def test_unsatisfied_headers_of_subflows_are_reported(project):
    python = "import graft\n@graft.flow\ndef inner(): graft.shell('true')\n"
    project.write("parts/imported.py", header("absent") + python)
    outer = "import graft, imported\n@graft.flow\ndef outer(): imported.inner()\n"
    project.write("parts/met.py", header("tiny") + outer)
    project.write("parts/unmet.toml", header("tiny==2") + 'graft = 1\nnodes.a.flow = "met.py:outer"')
    project.write("flow.toml", header("tiny==1") + 'graft = 1\nnodes.a.flow = "parts/unmet.toml"')
    output = project.graft("check flow.toml")
    assert re.findall(r"sub-flow (\S+) is not satisfied", output) == ["parts/imported.py", "parts/unmet.toml"]


def test_param_keeps_the_env_file_flag(project):
    flow = """graft = 1
        params.env_file.type = "string"
        nodes.a = { run = 'test "$A$B" = 1absent', env.B = "${ params.env_file }" }
    """
    project.write("flow.toml", flow)
    project.write(".env", "A=1")
    project.variables["GRAFT_ENV_FILE"] = ".env"
    project.graft("run flow.toml --env-file absent")


STARTER = """
import graft
import steps

@graft.task
def record() -> None:
    steps.record()

@graft.flow
async def child() -> None:
    await record()

@graft.flow
async def parent() -> None:
    for _ in range(2):
        await graft.arun(child, {})
"""


@pytest.mark.release
def test_a_started_run_has_the_environment_of_its_starter(project):
    project.write("flow.py", header("tiny==2", "graft-flow") + STARTER)
    project.graft("run flow.py:parent")
    assert project.seen() == "22"
    with project.member(builds="true") as server:
        project.graft(f"run flow.py:parent {server}")
    assert project.seen() == "22"
