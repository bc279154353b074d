"""Third-party programs that tests start, as installed by the `.ci/install-*` scripts."""

import os
import shutil
from pathlib import Path

import pytest

INSTALLED = Path(__file__).parents[2] / ".nox" / "servers"


def report_missing(program, installer):
    """Skip the test, or fail it in CI, where every program must be installed."""
    report = pytest.fail if os.environ.get("GRAFT_TEST_SERVERS") == "required" else pytest.skip
    report(f"{program} is not available: run .ci/install-{installer}")


def find_program(name, installer="operations"):
    path = os.pathsep.join([str(INSTALLED / installer / "bin"), *os.get_exec_path()])
    return shutil.which(name, path=path) or report_missing(name, installer)


@pytest.fixture
def server_programs(monkeypatch):
    """Let simulations start private PostgreSQL and Redis servers. Import this fixture into a conftest.py."""
    programs = [find_program("postgres", "postgresql"), find_program("redis-server", "redis")]
    monkeypatch.setenv("PATH", os.pathsep.join([*os.get_exec_path(), *map(os.path.dirname, programs)]))
    monkeypatch.delenv("GRAFT_SIM_POSTGRESQL", raising=False)
