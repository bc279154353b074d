"""Generated sections, links and module references in the documentation."""

from __future__ import annotations

import pkgutil
import re
from collections import Counter
from pathlib import Path
from types import ModuleType

import pytest

from tests.support.pages import load_generator

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="module")
def generate() -> ModuleType:
    return load_generator()


def test_generated_parts_are_up_to_date(generate: ModuleType, capsys: pytest.CaptureFixture[str]) -> None:
    assert generate.main(check=True) == 0, capsys.readouterr().out


def test_stale_section_is_regenerated(generate: ModuleType) -> None:
    page = "before\n<!-- generated: exit-codes -->\nold\n<!-- end -->\nafter\n"
    fresh = generate.renew(page)
    assert "old" not in fresh
    assert fresh.startswith("before\n<!-- generated: exit-codes -->\n| Code | Meaning |")
    assert fresh.endswith("<!-- end -->\nafter\n")
    assert generate.renew(fresh) == fresh


def test_every_link_has_text() -> None:
    """Sphinx fills in the title, but the link is invisible in plain Markdown."""
    pages = [page for page in (ROOT / "docs").rglob("*.md") if "_build" not in page.parts]
    assert [str(page) for page in pages if re.search(r"(?<!`)\[\]\(", page.read_text())] == []


def test_every_generator_is_used_by_a_page(generate: ModuleType) -> None:
    pages = "".join(page.read_text() for page in (ROOT / "docs").rglob("*.md") if "_build" not in page.parts)
    assert {name for name in generate.PARTS if f"<!-- generated: {name} -->" not in pages} == set()


def test_modules_cited_in_internals_exist() -> None:
    """A citation is a file name, such as `steps.py`, or a path suffix."""
    code = [path for package in ("graft", "dsl", "tests", "docs", "fuzz") for path in (ROOT / package).rglob("*.py")]
    names = {"/".join(path.parts[start:]) for path in code for start in range(len(ROOT.parts), len(path.parts))}
    pages = [page for folder in ("internals", "decisions") for page in (ROOT / "docs" / folder).rglob("*.md")]
    named = {(page.name, name) for page in pages for name in re.findall(r"`([\w/]+\.py)`", page.read_text())}
    assert len(named) > 100
    assert sorted(reference for reference in named if reference[1] not in names) == []


def test_the_architecture_page_names_every_package_and_top_level_module() -> None:
    page = (ROOT / "docs" / "internals" / "index.md").read_text()
    named = {name for cell in re.findall(r"^\| (`.*?) \|", page, re.MULTILINE) for name in re.findall(r"\w+", cell)}
    assert named == {module.name for module in pkgutil.iter_modules([str(ROOT / "graft")])} - {"__main__"}


def test_no_package_has_more_than_30_modules_at_one_level() -> None:
    files = [file for package in ("graft", "dsl") for file in (ROOT / package).rglob("[!_]*.py")]
    assert {package: count for package, count in Counter(file.parent for file in files).items() if count > 30} == {}
