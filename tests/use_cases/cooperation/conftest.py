import shutil
from pathlib import Path

import pytest

from tests.apps.harness import Project


@pytest.fixture
def project(tmp_path):
    """Return a project with the file of flows. Gates open at the end, so that no step outlives the test."""
    project = Project(tmp_path / "project")
    project.directory.mkdir()
    shutil.copy(Path(__file__).with_name("flows.py"), project.directory)
    yield project
    for gate in ("go", "never"):
        project.write(gate, "")
    project.close()
