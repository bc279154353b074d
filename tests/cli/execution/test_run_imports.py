"""Most of the time of a short `graft run` is spent on imports, so it must not load what it does not use."""

import subprocess
import sys
from pathlib import Path

import pytest

import graft

UNUSED = {
    "graft.api.access",
    "graft.api.deployments",
    "graft.api.inspection",
    "graft.api.resources",
    "graft.use_cases.repairs.retry_preview",
    "graft.worker.hosts.wire",
    "graft.worker.pools.ownership",
    "grpclib",
}


def modules_after(statement, *options, cwd):
    command = [sys.executable, *options, "-c", f"import sys; {statement}; print(*sys.modules)"]
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return set(done.stdout.split())


def test_a_successful_run_of_commands_loads_no_code_for_other_features(tmp_path):
    (tmp_path / "flow.toml").write_text('[nodes.hello]\nrun = "true"\n')
    statement = "from graft.cli import main; assert main(['run', 'flow.toml', '--data', 'data']) == 0"
    assert not modules_after(statement, cwd=tmp_path) & UNUSED


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, the supervisor needs psutil")
def test_the_process_supervisor_loads_no_slow_standard_module(tmp_path):
    """The first command of a run waits for it to start."""
    package = Path(graft.__file__).parent
    paths = [str(package / "worker" / "processes"), str(package.parent)]
    modules = modules_after(f"sys.path += {paths!r}; import supervisor", "-IS", cwd=tmp_path)
    assert not modules & {"contextlib", "enum", "re", "typing"}
