"""Consistency of the glossary with itself and the code."""

from __future__ import annotations

import re
from pathlib import Path

from tests.house.rules import FOREIGN, PACKAGES, ROOT

PAGE = (ROOT / "docs" / "internals" / "glossary.md").read_text()
ROWS = [line.strip("| ").split(" | ") for line in PAGE.splitlines() if re.match(r"\| (?!Term|---)", line)]


def test_terms_are_unique() -> None:
    words = [word.strip() for row in ROWS for word in row[0].split(",")]
    assert len(words) > 50
    assert sorted(words) == sorted(set(words))


def test_referenced_classes_and_modules_exist() -> None:
    files = [file for package in PACKAGES for file in (ROOT / package).rglob("*.py")]
    sources = (file.read_text() for file in files if not file.relative_to(ROOT).as_posix().startswith(FOREIGN))
    classes = {name for source in sources for name in re.findall(r"^class (\w+)", source, re.MULTILINE)}
    named = {name for row in ROWS for name in re.findall(r"`([^`]+)`", row[2])}
    assert [name for name in sorted(named - classes) if not is_module(name)] == []


def is_module(name: str) -> bool:
    path = Path(name.replace(".", "/"))
    homes = (ROOT / "graft" / path, ROOT / "dsl" / path)
    return any(home.is_dir() or home.with_suffix(".py").is_file() for home in homes)
