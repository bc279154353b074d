"""Exception handlers that work across library versions.

For invalid UTF-8, msgspec raises UnicodeDecodeError before 0.23 and DecodeError since. All decoding errors are
ValueErrors; a narrower handler misses one of the two.
"""

from __future__ import annotations

import ast
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TOO_NARROW = {"DecodeError", "MsgspecError", "EncodeError"}


def caught(file: Path) -> list[str]:
    """Return the location and name of every msgspec exception caught in `file`."""
    text = file.read_text()
    if not re.search(r"msgspec\.\w*Error", text):  # parsing every file takes seconds
        return []
    handlers = (each for each in ast.walk(ast.parse(text)) if isinstance(each, ast.ExceptHandler))
    named = [(handler.lineno, each) for handler in handlers if handler.type for each in ast.walk(handler.type)]
    return [
        f"{file.relative_to(ROOT)}:{line}: {each.attr}"
        for line, each in named
        if isinstance(each, ast.Attribute) and isinstance(each.value, ast.Name) and each.value.id == "msgspec"
    ]


def test_decoding_errors_are_caught_as_valueerror() -> None:
    found = [each for room in ("graft", "dsl") for file in (ROOT / room).rglob("*.py") for each in caught(file)]
    assert found, "no handler names msgspec at all: does this test still look?"
    assert [each for each in found if each.rpartition(" ")[2] in TOO_NARROW] == []
