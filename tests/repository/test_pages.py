"""Generated sections, links and module references in the documentation."""

from __future__ import annotations

import re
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


def test_every_raft_invariant_is_listed(generate: ModuleType) -> None:
    """They are parsed from two docstrings, whose layout may change."""
    assert re.findall(r"^- \*\*S(\d+)", generate.cluster_rules(), re.MULTILINE) == [str(n) for n in range(1, 27)]


def test_every_link_has_text() -> None:
    """Sphinx fills in the title, but the link is invisible in plain Markdown."""
    pages = (ROOT / "docs").rglob("*.md")
    assert [str(page) for page in pages if re.search(r"(?<!`)\[\]\(", page.read_text())] == []


def test_every_generator_is_used_by_a_page(generate: ModuleType) -> None:
    pages = "".join(page.read_text() for page in (ROOT / "docs").rglob("*.md"))
    assert {name for name in generate.PARTS if f"<!-- generated: {name} -->" not in pages} == set()
