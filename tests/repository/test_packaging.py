"""The lock file, package metadata and README commands."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest

import graft

ROOT = Path(__file__).resolve().parents[2]
PUBLIC = ("https://pypi.org/simple", "https://files.pythonhosted.org/packages/")


def fenced(name: str) -> str:
    """Return the README code block tagged `sh NAME`."""
    found = re.search(rf"^```sh {name}\n(.*?)^```$", (ROOT / "README.md").read_text(), re.DOTALL | re.MULTILINE)
    assert found is not None, f"the README has no block `sh {name}`"
    return found[1].strip()


def names(requirements: list[str]) -> set[str]:
    return {re.split(r"[\[<>=;~! ]", each)[0].lower() for each in requirements}


def test_the_lock_file_points_at_the_public_index_only() -> None:
    urls = re.findall(r'(?:url|registry) = "([^"]*)"', (ROOT / "uv.lock").read_text())
    assert urls
    assert [url for url in urls if not url.startswith(PUBLIC)] == []


def test_the_lock_file_has_every_requirement_of_pyproject() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    lock = tomllib.loads((ROOT / "uv.lock").read_text())
    (ours,) = (package for package in lock["package"] if package["name"] == "graft-flow")
    wanted = list(project["project"]["dependencies"])
    wanted += [each for extra in project["project"]["optional-dependencies"].values() for each in extra]
    wanted += [each for group in project["dependency-groups"].values() for each in group if isinstance(each, str)]
    locked = [each["name"] for each in ours["metadata"]["requires-dist"]]
    locked += [each["name"] for group in ours["metadata"]["requires-dev"].values() for each in group]
    assert names(wanted) == set(locked)
    specifiers = {each["name"]: each.get("specifier", "") for each in ours["metadata"]["requires-dist"]}
    for each in project["project"]["dependencies"]:
        (name,) = names([each])
        assert specifiers[name] == each.partition(";")[0].removeprefix(name).rpartition("]")[2], "run `uv lock`"


def test_constraints_match_the_lock_file() -> None:
    """A partial version of the check in `nox -s generated`, for those who run only pytest."""
    lock = tomllib.loads((ROOT / "uv.lock").read_text())
    locked = {(package["name"], package.get("version")) for package in lock["package"]}
    lines = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")]
    constrained = [tuple(line.partition(" ;")[0].split("==")) for line in lines]
    assert set(constrained) <= locked, "run `nox -s generated -- --write`"
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [each for extra in project["optional-dependencies"].values() for each in extra]
    assert names(project["dependencies"] + extras) <= {name for name, _ in constrained}


def test_readme_opens_with_run_and_test_commands() -> None:
    run, test = fenced("run"), fenced("test")
    assert "\n" not in run
    assert "\n" not in test
    for command in (run, test):
        assert "pip install --quiet -c constraints.txt " in command
    assert run.endswith("graft run examples/hello/flow.toml")
    assert test.endswith("pytest -n auto")
    blocks = re.findall(r"^```(\w.*)$", (ROOT / "README.md").read_text(), re.MULTILINE)
    assert blocks[:2] == ["sh run", "sh test"]


def test_pytest_plugin_has_minimal_imports() -> None:
    (plugin,) = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]["pytest11"].values()
    code = f"import sys, {plugin}; print(*sorted(name for name in sys.modules if name.startswith('graft')))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    testing = ["graft.testing", "graft.testing.inherited", "graft.testing.notices"]
    expected = ["graft", "graft.stored_names", *testing, plugin, "graft.version"]
    assert done.stdout.split() == expected


@pytest.mark.slow
def test_job_runners_and_worker_hosts_do_not_import_the_engine() -> None:
    code = "import sys, graft.executors.jobs.process, graft.worker.hosts.loop; print('graft.engine' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "False\n"


def test_wheel_and_source_versions_match() -> None:
    assert re.fullmatch(r"\d+\.\d+\.\d+(\.dev\d+)?", graft.__version__)
    assert metadata.version("graft-flow") == graft.__version__
