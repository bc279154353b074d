"""The edits of a release, on a copy of the real files, so that a change to their form fails before the release."""

from __future__ import annotations

import datetime
import re
import runpy
import shutil
import subprocess
from pathlib import Path

import pytest

from graft.engine.commands import RULES
from graft.version import __version__
from tests.release import versions
from tests.release.versions import (
    CHANGELOG,
    CHART,
    ENGINE,
    JOB_COMMAND,
    MESSAGES,
    RELEASES,
    TRANSPORT,
    VERSION,
    ReleaseError,
    plan_dating,
    plan_freezing,
    write_edits,
)

TODAY = datetime.date(2030, 1, 2)
MINOR = int(__version__.split(".")[1])
FOLLOWING = f"0.{MINOR + 1}.0"


def git(root: Path, *arguments: str) -> str:
    command = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", *arguments]
    return subprocess.check_output(command, cwd=root, text=True).strip()


def commit(root: Path, edits: versions.Edits) -> None:
    write_edits(root, edits)
    git(root, "add", ".")
    git(root, "commit", "--message=Edit")


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """Return a repository that is ready for its release, which this tree is not at all times."""
    for file in (VERSION, ENGINE, JOB_COMMAND, CHART, RELEASES, TRANSPORT, MESSAGES):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(versions.ROOT / file, tmp_path / file)
    engine = re.sub(r"(?<=\nCLUSTER_VERSION: Final = )\d+", str(MINOR + 9), (tmp_path / ENGINE).read_text())
    changelog = "# Changelog\n\n## Unreleased\n\n- News.\n"
    shutil.copytree(versions.ROOT / "tests/compatibility/protocol", tmp_path / "tests/compatibility/protocol")
    git(tmp_path, "init", "--quiet")
    commit(tmp_path, {ENGINE: engine, CHANGELOG: changelog})
    return tmp_path


def test_a_release_is_dated_and_frozen(root: Path) -> None:
    commit(root, plan_dating(root, __version__, TODAY))
    headings = f'## Unreleased\n\n<a id="0{MINOR}0"></a>\n\n## {__version__} - 2030-01-02'
    assert (root / CHANGELOG).read_text() == f"# Changelog\n\n{headings}\n\n- News.\n"
    assert f"\nversion: {__version__}\n" in (root / CHART).read_text()
    with pytest.raises(ReleaseError, match="already has a section"):
        plan_dating(root, __version__, TODAY)

    git(root, "tag", "--annotate", "--message=Release", f"v{__version__}")
    tagged = git(root, "rev-parse", "--short=9", "HEAD")
    # Later commits are not part of the release.
    commit(root, {ENGINE: (root / ENGINE).read_text().replace(f"\nRULES: Final = {RULES}", "\nRULES: Final = 999")})
    commit(root, plan_freezing(root, __version__))
    assert runpy.run_path(str(root / VERSION))["__version__"] == FOLLOWING
    assert runpy.run_path(str(root / JOB_COMMAND))["EARLIER_RELEASES"] == {__version__: RULES}
    releases = runpy.run_path(str(root / RELEASES))
    assert releases["PREVIOUS"] == tagged
    assert releases["VERSIONS"][tagged] == __version__
    assert releases["CLUSTER_VERSIONS"][tagged] == MINOR + 9
    engine = (root / ENGINE).read_text()
    assert f"\nFLOOR_VERSION: Final = {MINOR + 9}\n" in engine
    assert f"_RULES_SINCE: Final = {{FLOOR_VERSION: {RULES}, " in engine
    member_conflict = runpy.run_path(str(root / TRANSPORT))["member_conflict"]
    assert f"runs a Graft before {__version__}" in member_conflict("a", MINOR + 8, MINOR + 10)
    assert member_conflict("a", MINOR + 9, MINOR + 10) is None
    assert f"this is graft {FOLLOWING}" in (root / MESSAGES).read_text()


@pytest.mark.parametrize(
    ("edits", "message"),
    [
        ({VERSION: '__version__ = "0.1.0"\n'}, f"the tree's version is 0.1.0, not {__version__}"),
        ({CHANGELOG: '## Unreleased\n\n<a id="010"></a>\n'}, 'nothing under "Unreleased"'),
        ({ENGINE: "CLUSTER_VERSION: Final = 3\n"}, f"must support cluster version {MINOR + 9}"),
        ({CHART: ""}, f"nothing in {CHART} matches"),
    ],
)
def test_a_tree_that_is_not_ready_is_refused(root: Path, edits: versions.Edits, message: str) -> None:
    write_edits(root, edits)
    with pytest.raises(ReleaseError, match="uncommitted changes"):
        plan_dating(root, __version__, TODAY)
    commit(root, {})
    with pytest.raises(ReleaseError, match=message):
        plan_dating(root, __version__, TODAY)


def test_freezing_needs_the_tag_on_a_dated_commit(root: Path) -> None:
    with pytest.raises(ReleaseError, match=f"no tag v{__version__}"):
        plan_freezing(root, __version__)
    git(root, "tag", f"v{__version__}")
    with pytest.raises(ReleaseError, match="tag the commit that dates it"):
        plan_freezing(root, __version__)
