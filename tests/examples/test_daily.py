"""The example of a daily pipeline."""

import shutil
from pathlib import Path

from tests.examples.helpers import python

EXAMPLE = Path(__file__).parents[2] / "examples/daily"


def test_its_own_tests_pass(tmp_path, monkeypatch):
    shutil.copytree(EXAMPLE, tmp_path, ignore=shutil.ignore_patterns("out", ".graft"), dirs_exist_ok=True)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    assert "2 passed" in python(tmp_path, "-m", "pytest", "--basetemp=.pytest")
