"""A release repeats what failed, did not finish or is affected by a change, and says what it did not repeat."""

from __future__ import annotations

import os
import subprocess
import sys
import tomllib
from dataclasses import replace
from pathlib import Path

import pytest

from tests.release.changes import RULES, Tree, is_within
from tests.release.progress import MAX_AGE_DAYS, MAX_CHANGED_FILES, Progress
from tests.release.runner import main
from tests.release.stages import Stage

ROOT = Path(__file__).resolve().parents[2]
PASSES = "def test_it(): pass\n"
TESTS = Stage("tests", "pytest -m 'not other'", ("tests",))
SWEEP = Stage("sweep", "sh -c 'echo sweep >> collected; echo ran seeds 0:5'", ("graft",))
BROKEN = Stage("broken", "false", ("graft",))


class Project:
    """A git repository without commits, whose test files note that they are collected."""

    def __init__(self, root, capsys):
        self.root = root
        self._capsys = capsys
        subprocess.run(["git", "init", "--quiet", root], check=True)
        self.write(".gitignore", ".nox\n__pycache__\n.pytest_cache\ncollected\nready\n")
        self.write("pytest.ini", "[pytest]\nmarkers = other\naddopts = --assert=plain\n")
        self.write(RULES, '[[rule]]\nchanged = ["graft/engine"]\nalso_run = ["tests/sim"]\n')

    def write(self, path, text=""):
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)

    def write_tests(self, **sources):
        for name, source in sources.items():
            head = f"import os, pytest\nwith open('collected', 'a') as file: print({name!r}, file=file)\n"
            self.write(f"tests/unit/test_{name}.py", head + source)

    def release(self, stages, *arguments):
        """Return the exit status and the names of what was collected, and store the runner's output."""
        self.write("collected")
        status = main(list(arguments), stages, self.root)
        self.output = self._capsys.readouterr().out
        return status, set((self.root / "collected").read_text().split())


@pytest.fixture
def project(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("PATH", os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    return Project(tmp_path, capsys)


@pytest.mark.release
def test_rerun_collects_only_the_files_that_are_not_done(project, monkeypatch):
    monkeypatch.setenv("PYTEST_ADDOPTS", "-k test_it")
    project.write_tests(
        passed=PASSES + "@pytest.mark.xfail\ndef test_known(): assert False",
        deselected="@pytest.mark.other\n" + PASSES,
        failed="def test_first(): assert False\n" + PASSES,
        skipped=PASSES + "def test_server(): pytest.skip('no server')",
        skipped_module="pytest.importorskip('no_such_module')",
        teardown="@pytest.fixture(scope='module', autouse=True)\ndef server(): yield; assert False\n" + PASSES,
        zz_killed=PASSES + "def test_kill(): os.path.exists('ready') or os.kill(os.getpid(), 9)",
    )
    assert project.release([TESTS])[0] == 1
    project.write("ready")
    assert project.release([TESTS]) == (1, {"failed", "skipped", "skipped_module", "teardown", "zz_killed"})
    assert "tests: tests/unit/test_teardown.py: failed" in project.output

    project.write_tests(failed=PASSES, teardown=PASSES)
    assert project.release([TESTS]) == (0, {"failed", "skipped", "skipped_module", "teardown"})
    assert "tests/unit/test_skipped.py: skipped: no server" in project.output
    assert "Carried over from an earlier state of the tree: tests (2 of 6 files)" in project.output
    assert "apart from the skipped tests and unfinished sweeps above, but NOT all on this tree" in project.output
    assert project.release([TESTS]) == (0, {"skipped", "skipped_module"})


@pytest.mark.release
@pytest.mark.parametrize("error", ["ImportError", "KeyboardInterrupt"])
def test_failed_collection_finishes_no_file(project, error):
    # The module is imported, and the error comes while its class is collected.
    hook = f"def pytest_generate_tests():\n    if not os.path.exists('ready'): raise {error}\n"
    project.write_tests(first=PASSES, second=hook + "class TestIt:\n    def test_it(self): pass")
    assert project.release([TESTS])[0] == 1
    project.write("ready")
    assert project.release([TESTS]) == (0, {"first", "second"})


@pytest.mark.release
def test_failure_outside_any_file_is_not_forgotten(project):
    project.write("tests/conftest.py", "def pytest_unconfigure(): raise ResourceWarning")
    project.write_tests(only=PASSES)
    assert project.release([TESTS]) == (1, {"only"})
    assert project.release([TESTS]) == (1, {"only"})


@pytest.mark.release
def test_crash_of_a_worker_loses_only_its_file(project):
    stage = replace(TESTS, command="pytest -p xdist.plugin -n 1 --dist=loadfile --max-worker-restart=0")
    project.write_tests(
        first=PASSES + "def test_sweep(): print('ran seeds 0:3, out of time for 3:9')",
        second="def test_it(): os.path.exists('ready') or os._exit(1)",
    )
    assert project.release([stage])[0] == 1
    project.write("ready")
    assert project.release([TESTS]) == (0, {"second"})
    assert "test_first.py: test_sweep: ran seeds 0:3, out of time for 3:9" in project.output


def test_failed_stage_does_not_stop_the_others(project):
    assert project.release([BROKEN, SWEEP]) == (1, {"sweep"})
    assert project.release([BROKEN, SWEEP]) == (1, set())
    assert project.release([BROKEN, SWEEP], "sweep", "--fresh") == (0, {"sweep"})
    assert project.output.endswith("NOT passed. Left to do: broken\n")


def test_stage_is_repeated_only_if_a_change_affects_it(project):
    assert project.release([SWEEP]) == (0, {"sweep"})
    assert project.output.endswith("Every stage has passed on this tree.\n")
    project.write_tests(new=PASSES)
    assert project.release([SWEEP]) == (0, set())
    assert "earlier state of the tree: sweep\nChanged since then: tests/unit/test_new.py\n" in project.output
    project.write("graft/engine/core.py")
    assert project.release([SWEEP], "--list") == (0, set())
    assert "stale" in project.output
    assert project.release([SWEEP]) == (0, {"sweep"})


def test_edit_during_a_stage_makes_it_stale(project):
    project.write("graft/engine/core.py")
    assert project.release([replace(SWEEP, command="rm graft/engine/core.py")])[0] == 1


def test_results_expire_when_changes_add_up(project):
    project.release([SWEEP])
    project.write_tests(**{f"new_{number}": PASSES for number in range(MAX_CHANGED_FILES)})
    assert project.release([SWEEP]) == (0, set())
    project.write_tests(last=PASSES)
    assert project.release([SWEEP]) == (0, {"sweep"})
    assert f"{MAX_CHANGED_FILES + 1} files have changed" in project.output


def test_results_expire_with_age(project):
    project.release([SWEEP])
    log = Progress(project.root).open_log(SWEEP.name)
    log.replace([replace(old, timestamp=old.timestamp - MAX_AGE_DAYS * 86_401) for old in log.read().values()])
    assert project.release([SWEEP]) == (0, {"sweep"})


FILES = {
    "tests/conftest.py": "from tests.support.forking.client import call",
    "tests/support/forking/__init__.py": "",
    "tests/support/waiting.py": "",
    "tests/engine/test_engine.py": "",
    "tests/engine/test_more.py": "",
    "tests/engine/plans.py": "from tests.support import (\n    other,\n    waiting,\n)",
    "tests/sim/test_sim.py": "import tests.engine.plans",
    "tests/web/conftest.py": "",
    "tests/web/test_web.py": "from tests.engine.test_more import helper",
}


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("tests/engine/test_engine.py", "engine"),
        ("tests/engine/test_more.py", "more web"),
        ("tests/web/conftest.py", "web"),
        ("tests/support/waiting.py", "engine more sim"),
        ("tests/engine/golden/log.txt", "engine more sim"),
        ("graft/engine/core.py", "engine more sim"),
        ("graft/web.py", "web"),
        ("graft/errors.py", "engine more sim web"),
        ("tests/support/forking/__init__.py", "engine more sim web"),
        ("uv.lock", "engine more sim web"),
    ],
)
def test_change_affects_its_dependents(project, changed, expected):
    for path, text in FILES.items():
        project.write(path, text)
    affected = Tree(project.root).list_affected([changed])
    tests = [Path(path).stem.removeprefix("test_") for path in FILES if "/test_" in path and is_within(path, affected)]
    assert tests == expected.split()


def test_rules_name_existing_paths():
    rules = tomllib.loads((ROOT / RULES).read_text())["rule"]
    assert [path for rule in rules for path in rule["changed"] + rule["also_run"] if not (ROOT / path).exists()] == []


@pytest.fixture(scope="module")
def repository():
    if not (ROOT / ".git").exists():
        pytest.skip("needs a git checkout")
    return Tree(ROOT)


@pytest.mark.parametrize(
    ("package", "tests"),
    [
        ("worker/cache", "cli/execution"),
        ("worker/cache", "cli/recovery"),
        ("worker/hosts", "apps"),
        ("platform", "cli/execution"),
        ("dispatch", "engine/driver"),
        ("usercode", "dsl"),
        ("engine", "async_flows"),
        ("storage", "contracts"),
        ("config", "member"),
        ("use_cases", "web"),
        ("testing", "sim"),
    ],
)
def test_package_affects_its_tests_in_other_directories(repository, package, tests):
    assert is_within(f"tests/{tests}", repository.list_affected([f"graft/{package}/__init__.py"]))
