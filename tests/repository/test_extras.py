"""Every extra is tested at its lowest versions."""

import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_every_extra_names_tests_for_its_lowest_versions():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    tests = tomllib.loads((ROOT / "tests/release/extras.toml").read_text())
    assert tests.keys() == {name for name, packages in extras.items() if packages} - {"test"}
    assert [file for files in tests.values() for file in files if not (ROOT / file).is_file()] == []
