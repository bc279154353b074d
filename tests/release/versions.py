"""The mechanical edits of a release: `nox -s version -- date|freeze VERSION`. CONTRIBUTING.md has the checklist.

`date` prepares the commit that gets the tag. `freeze` makes the tagged commit the previous release, moves the floor to
it, and starts the next version. Each computes all its edits before it writes one, so a refusal leaves the tree
unchanged. Neither commits.
"""

from __future__ import annotations

import argparse
import datetime
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
VERSION = "graft/version.py"
ENGINE = "graft/engine/commands.py"
TRANSPORT = "graft/transport/compatibility.py"
JOB_COMMAND = "graft/executors/jobs/command.py"
CHANGELOG = "CHANGELOG.md"
CHART = "examples/deploy/helm/Chart.yaml"
RELEASES = "tests/compatibility/releases.py"
MESSAGES = "tests/bad_input/messages.txt"

CLUSTER_VERSION_OFFSET = 9
"""Release 0.N supports cluster version N+9. `releases.py` relies on it."""

Edits = dict[str, str]
"""The new text of each file, by its path in the tree."""


class ReleaseError(Exception):
    """A reason why the tree is not ready for a step of the release."""


def plan_dating(root: Path, version: str, today: datetime.date) -> Edits:
    """Return the edits that give the unreleased changes and the Helm chart their version."""
    minor = _check_tree(root, version)
    changelog = (root / CHANGELOG).read_text()
    if _is_dated(changelog, version):
        raise ReleaseError(f"{CHANGELOG} already has a section for {version}: continue with the tag")
    if re.search(r"^## Unreleased\n+(<a id=|## )", changelog, re.MULTILINE):
        raise ReleaseError(f'{CHANGELOG} has nothing under "Unreleased": describe the release first')
    actual = _find_constant((root / ENGINE).read_text(), "CLUSTER_VERSION")
    expected = minor + CLUSTER_VERSION_OFFSET
    if actual != expected:
        raise ReleaseError(f"{version} must support cluster version {expected}, but {ENGINE} has {actual}")

    anchor = version.replace(".", "")
    headings = f'## Unreleased\n\n<a id="{anchor}"></a>\n\n## {version} - {today}'
    edits: Edits = {}
    _replace(edits, root, CHANGELOG, r"^## Unreleased$", headings)
    _replace(edits, root, CHART, r"^version: .+", f"version: {version}")
    return edits


def plan_freezing(root: Path, version: str) -> Edits:
    """Return the edits that add the tagged release to the earlier ones, move the floor, and raise the version."""
    minor = _check_tree(root, version)
    commit = find_tagged_commit(root, version)
    if not _is_dated(_git(root, "show", f"{commit}:{CHANGELOG}"), version):
        raise ReleaseError(f"{CHANGELOG} has no section for {version} at v{version}: tag the commit that dates it")
    rules = _find_constant(_git(root, "show", f"{commit}:{ENGINE}"), "RULES")
    following = f"0.{minor + 1}.0"
    name = "V" + version.replace(".", "_")

    edits: Edits = {}
    _replace(edits, root, VERSION, re.escape(version), following)
    _replace(edits, root, MESSAGES, re.escape(f"graft {version}"), f"graft {following}")
    _replace(edits, root, RELEASES, r"^(RELEASES = \([^)]*\w),?\s*\)", rf'{name} = "{commit}"\n\1, {name})')

    floor = f"FLOOR_VERSION: Final = {minor + CLUSTER_VERSION_OFFSET}"
    for file in (ENGINE, TRANSPORT):
        _replace(edits, root, file, r"^FLOOR_VERSION: Final = \d+", floor)
    _replace(edits, root, ENGINE, r"\{FLOOR_VERSION: \d+", f"{{FLOOR_VERSION: {rules}")
    _replace(edits, root, TRANSPORT, re.escape(f"0.{minor - 1}.0"), version)
    _replace(edits, root, JOB_COMMAND, r"^(EARLIER_RELEASES: Final = ).+", rf'\1{{"{version}": {rules}}}')
    return edits


def find_tagged_commit(root: Path, version: str) -> str:
    tag = f"v{version}"
    if not _git(root, "tag", "--list", tag):
        raise ReleaseError(f"there is no tag {tag}: tag the release before you freeze it")
    return _git(root, "rev-parse", "--short=9", f"{tag}^{{commit}}").strip()


def _check_tree(root: Path, version: str) -> int:
    """Check that the tree is clean and has `version`, and return its minor number."""
    if changes := _git(root, "status", "--short"):
        raise ReleaseError(f"the tree has uncommitted changes: commit or remove them first\n{changes.rstrip()}")
    current = (root / VERSION).read_text().partition('__version__ = "')[2].partition('"')[0]
    if version != current:
        raise ReleaseError(f"the tree's version is {current}, not {version} (see {VERSION})")
    match = re.fullmatch(r"0\.(\d+)\.0", version)
    if match is None:
        raise ReleaseError(f"{version} is not of the form 0.N.0, from which {RELEASES} derives its tables")
    return int(match[1])


def _is_dated(changelog: str, version: str) -> bool:
    return f"\n## {version} - " in changelog


def _find_constant(source: str, name: str) -> int:
    match = re.search(rf"^{name}: Final = (\d+)", source, re.MULTILINE)
    if match is None:
        raise ReleaseError(f"{ENGINE} does not define {name}: update tests/release/versions.py")
    return int(match[1])


def _replace(edits: Edits, root: Path, file: str, pattern: str, replacement: str) -> None:
    text = edits.get(file) or (root / file).read_text()
    edits[file], count = re.subn(pattern, replacement, text, flags=re.MULTILINE)
    if count == 0:
        raise ReleaseError(f"nothing in {file} matches {pattern}: update tests/release/versions.py")


def _git(root: Path, *arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=root, text=True)


def write_edits(root: Path, edits: Edits) -> None:
    for file, text in edits.items():
        (root / file).write_text(text)
        print(f"Edited {file}", flush=True)


def _freeze(version: str) -> None:
    write_edits(ROOT, plan_freezing(ROOT, version))
    subprocess.run([sys.executable, "-m", "ruff", "format", "--quiet", RELEASES], cwd=ROOT, check=True)
    # A new process sees the edited list of releases.
    recorder = ["-m", "tests.compatibility.freeze", find_tagged_commit(ROOT, version)]
    if subprocess.call([sys.executable, *recorder], cwd=ROOT) != 0:
        command = " ".join(["python", *recorder, "PART..."])
        raise ReleaseError(f"a recording failed. The edits are made, so record the remaining parts with `{command}`")


def main() -> None:
    parser = argparse.ArgumentParser(prog="nox -s version --", description="Make the edits of a release.")
    parser.add_argument("step", choices=["date", "freeze"])
    parser.add_argument("version", help=f"the version to release, as in {VERSION}")
    arguments = parser.parse_args()
    try:
        if arguments.step == "date":
            write_edits(ROOT, plan_dating(ROOT, arguments.version, datetime.datetime.now(datetime.UTC).date()))
        else:
            _freeze(arguments.version)
    except ReleaseError as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
