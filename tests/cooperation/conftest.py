import shutil
from pathlib import Path

import pytest


@pytest.fixture
def project(tmp_path):
    """Return a directory with the file of flows. Gates open at the end, so that no step outlives the test."""
    directory = tmp_path / "project"
    directory.mkdir()
    shutil.copy(Path(__file__).with_name("flows.py"), directory)
    yield directory
    for gate in ("go", "never"):
        (directory / gate).touch()
