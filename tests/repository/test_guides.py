"""The guides show only what a reader types, and describe only the current release."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
SECTIONS = ("start", "write", "run", "test", "dags", "operate", "concepts", "migrate")
READERS = ("Flow authors", "Service developers", "Operators", "Test and simulation authors")
SHELL_BLOCK = re.compile(r"^ *```sh\b(?! file=)[^\n]*\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
SOURCE_BLOCK = re.compile(r"^ *```(?:python|toml|sh)\b.*?^ *```$", re.MULTILINE | re.DOTALL)
SCAFFOLDING = re.compile(
    r"""
    [2&]> | /dev/null | >\ *(?:progress|report|result)(?!\S)  # discarded output
    | \$\? | \|\|\ *true | ^\ *test\b                         # assertions
    | \bsed\ -i                                               # edits
    | ^\ *(?:until|sleep)\b | \$[$!]                          # waiting and process ids
    """,
    re.MULTILINE | re.VERBOSE,
)
VERSION_HISTORY = re.compile(
    r"""
    (?<![\d.])0\.\d+\.\d+(?!\.?\d) | \b(?:graft|version|release)\ 0\.\d+
    | \b(?:release|commit)\ `[0-9a-f]{7,40}`
    | \b(?:cluster\ version|replay\ rules)\ (?:from\ )?\d+
    """,
    re.IGNORECASE | re.VERBOSE,
)


def read_guides() -> dict[str, str]:
    pages = [page for section in SECTIONS for page in (ROOT / "docs" / section).iterdir() if page.suffix == ".md"]
    return {str(page.relative_to(ROOT)): page.read_text() for page in pages}


def find_scaffolding(text: str) -> list[str]:
    return SCAFFOLDING.findall("".join(SHELL_BLOCK.findall(text)))


def find_version_history(text: str) -> list[str]:
    return VERSION_HISTORY.findall(SOURCE_BLOCK.sub("", text))


def test_commands_have_no_test_scaffolding() -> None:
    matches = [(page, match) for page, text in read_guides().items() for match in find_scaffolding(text)]
    assert matches == [], "use `sh stdout`, `sh exit=N` or a hidden command; see docs/conftest.py"


def test_guides_name_no_release_or_cluster_version() -> None:
    matches = [(page, match) for page, text in read_guides().items() for match in find_version_history(text)]
    assert matches == [], "move this to docs/reference/upgrades.md"


@pytest.mark.parametrize("command", ["graft run a.py 2> progress", "graft run a.py || test $? = 3", "sed -i 1d a.py"])
def test_scaffolding_is_found_unless_hidden(command: str) -> None:
    assert find_scaffolding(f"   ```sh exit=1\n   {command}\n   ```\n")
    assert not find_scaffolding(f"<!-- test: {command} -->\n")


@pytest.mark.parametrize("text", ["before 0.2.0.", "at version 0.4", "release `3d910dd`", "Cluster version 14"])
def test_version_history_is_found(text: str) -> None:
    assert find_version_history(text)


def read_releases() -> dict[str, str]:
    """Return the text under each release's heading."""
    changelog, earlier = (ROOT / "CHANGELOG.md").read_text().split("\n## Earlier releases\n")
    earlier = earlier.replace("\n##", "\n#")  # Its headings are one level deeper.
    changelog = re.sub(r"\n## Unreleased\n\n(?=<a id=|## )", "\n", changelog)  # It is empty just after a release.
    sections = [section for text in (changelog, earlier) for section in text.split("\n## ")[1:]]
    releases = dict(section.split("\n\n", 1) for section in sections)
    return releases


def test_changelog_lists_required_actions_first() -> None:
    for release, text in read_releases().items():
        headings = re.findall(r"^### (.+)", text, re.MULTILINE)
        assert "Needs action" not in headings[1:], release


def test_every_release_opens_with_its_highlights() -> None:
    assert [release for release, text in read_releases().items() if not text.startswith("- **")] == []


def test_required_actions_are_grouped_by_reader() -> None:
    for release, text in read_releases().items():
        actions = text.partition("### Needs action\n")[2].partition("\n### ")[0]
        introduction, *groups = actions.split("\n#### ")
        assert "\n- " not in introduction, release
        readers = [group.splitlines()[0] for group in groups]
        assert readers == [reader for reader in READERS if reader in readers], release
