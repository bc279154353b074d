"""The addresses of released documentation pages keep working."""

import re
import runpy
import subprocess
from pathlib import Path

import pytest

from tests.compatibility.releases import RELEASES

DOCS = Path(__file__).resolve().parents[2] / "docs"
REDIRECTS = runpy.run_path(str(DOCS / "conf.py"))["redirects"]


def find_anchors(page: Path) -> set[str]:
    prose = re.sub(r"^```.*?^```$", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    headings = re.findall(r"^#+ (.+)$", prose, re.MULTILINE)
    return {re.sub(r"[^a-z0-9]+", "-", heading.lower()).strip("-") for heading in headings}


@pytest.mark.parametrize("release", RELEASES)
def test_every_released_page_exists_or_redirects(release: str) -> None:
    try:
        files = subprocess.check_output(["git", "ls-tree", "-r", "--name-only", release], cwd=DOCS, text=True)
    except FileNotFoundError, subprocess.CalledProcessError:
        pytest.skip(f"needs the git history, to list the pages of release {release}")
    pages = [file.removesuffix(".md") for file in files.splitlines() if file.endswith(".md")]
    assert "index" in pages
    assert [page for page in pages if page not in REDIRECTS and not (DOCS / f"{page}.md").exists()] == []


def test_no_redirect_hides_a_page() -> None:
    assert [old for old in REDIRECTS if (DOCS / f"{old}.md").exists()] == []


def test_every_redirect_leads_to_a_page_and_its_section() -> None:
    for old, new in REDIRECTS.items():
        file, _, anchor = new.partition("#")
        page = (DOCS / file.removeprefix("../")).with_suffix(".md")
        assert page.exists(), f"{old} redirects to the missing {new}"
        assert not anchor or anchor in find_anchors(page), f"{old} redirects to the missing section {new}"
