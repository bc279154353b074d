"""Run the previous release's own end-to-end tests and manual against this tree's package.

`python -m tests.compatibility.previous_suite [AREA...]`. An area is a directory or a file below the release's `tests/`,
such as `cli` or `cli/recovery`, or it is `docs`, or a path below that. The release tier is left out, and so is every
test file that imports or patches a private name. `expected_differences.toml` lists the tests that must fail.
"""

import ast
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from tests.compatibility.releases import PREVIOUS, VERSIONS, check_out

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
AREAS = ("end_to_end", "cli", "apps", "async_flows", "sdk", "database", "worker", "examples", "docs")
# These helpers follow Graft's private names, and assert nothing. They are taken from this tree.
HARNESS = ("tests/conftest.py", "tests/cli/conftest.py", "tests/support/forking/*.py")
GRAFT_NAME = re.compile(r"graft(_dsl)?\.[\w.]+")


def read_public_names():
    facts = (HERE / "surface" / f"{PREVIOUS}.txt").read_text().splitlines()
    names = {fact.split()[1] for fact in facts if fact.startswith("python ")}
    return names | {name.rpartition(".")[0] for name in names} | {"graft.cli.main"}


def find_graft_names(source):
    """Return the names within Graft that a test file imports, or patches by their dotted path."""
    names = re.findall(r'(?:setattr|patch)\(\s*"([\w.]+)"', source)
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names += [f"{node.module}.{alias.name}" for alias in node.names]
    return set(filter(GRAFT_NAME.fullmatch, names))


def select_files(area, checkout):
    """Return the pages or the test files of an area, relative to the checkout."""
    if Path(area).parts[:1] == ("docs",):
        path = checkout / area
        files = [path] if path.is_file() else path.rglob("*.md")
    else:
        path = checkout / "tests" / area
        public = read_public_names()
        candidates = [path] if path.is_file() else path.rglob("test_*.py")
        files = [file for file in candidates if find_graft_names(file.read_text()) <= public]
    return {str(file.relative_to(checkout)) for file in files}


def extract_suite(checkout):
    """Extract the release without its package, so that nothing can import that."""
    check_out(PREVIOUS, checkout, paths=[".", ":!graft", ":!dsl"])
    for pattern in HARNESS:
        for file in ROOT.glob(pattern):
            shutil.copy(file, checkout / file.relative_to(ROOT))
    shutil.copy(HERE / "previous_suite_plugin.py", checkout)
    # Some examples are tested with a wheel, which must be built from this tree.
    examples = checkout / "tests/examples/conftest.py"
    examples.write_text(examples.read_text().replace("cwd=ROOT", f"cwd={str(ROOT)!r}"))
    (checkout / ".nox").symlink_to(ROOT / ".nox")  # The tests look for servers there.


def run_pytest(files, differences, checkout):
    """Return pytest's exit status, and the outcome of each test that ran."""
    (checkout / "expected.json").write_text(json.dumps({"root": str(ROOT), "differences": differences}))
    (checkout / "outcomes.json").write_text("{}")
    # The manual's commands get no PYTHONPATH. Without one here either, they import the package that the plug-in checks.
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "PYTEST"))}
    environment["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    options = [
        "-q",
        "-n",
        "auto",
        "--maxprocesses",
        str(len(files)),
        "-m",
        "not release",
        "-p",
        "previous_suite_plugin",
    ]
    status = subprocess.call([sys.executable, "-m", "pytest", *options, *sorted(files)], cwd=checkout, env=environment)
    return status, json.loads((checkout / "outcomes.json").read_text())


def file_of(test):
    return test.partition("::")[0]


def find_problems(selection, other_files, differences, outcomes):
    """Yield what pytest does not report. `other_files` are those of the whole suite that were not selected."""
    files_that_ran = set(map(file_of, outcomes))
    for area, files in selection.items():
        if files.isdisjoint(files_that_ran):
            yield f"no test of {area} ran"
    for test in differences:
        if file_of(test) not in other_files and outcomes.get(test) != "xfailed":
            yield f"{test} did not fail: remove it from tests/compatibility/expected_differences.toml"


def main(*areas):
    differences = tomllib.loads((HERE / "expected_differences.toml").read_text())
    if unexplained := [test for test, reason in differences.items() if not (isinstance(reason, str) and reason)]:
        sys.exit(f"error: expected_differences.toml must give the wrong result of {', '.join(unexplained)}")
    with tempfile.TemporaryDirectory(prefix="graft-previous-") as directory:
        checkout = Path(directory)
        extract_suite(checkout)
        selection = {area: select_files(area, checkout) for area in areas or AREAS}
        if empty := [area for area, files in selection.items() if not files]:
            sys.exit(
                f"error: {VERSIONS[PREVIOUS]} has no tests of only public names in {', '.join(empty)}\n"
                f"  choose from {', '.join(AREAS)}, or a path below one of them"
            )
        files = set().union(*selection.values())
        other_files = {file for area in AREAS for file in select_files(area, checkout)} - files
        status, outcomes = run_pytest(files, differences, checkout)
    problems = [f"error: {problem}" for problem in find_problems(selection, other_files, differences, outcomes)]
    sys.exit("\n".join(problems) or status)


if __name__ == "__main__":
    main(*sys.argv[1:])
