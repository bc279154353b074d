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
