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
    handlers = (node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.ExceptHandler))
    named = [(handler.lineno, node) for handler in handlers if handler.type for node in ast.walk(handler.type)]
    return [
        f"{file.relative_to(ROOT)}:{line}: {expression.attr}"
        for line, expression in named
        if isinstance(expression, ast.Attribute)
        and isinstance(expression.value, ast.Name)
        and expression.value.id == "msgspec"
    ]


def test_decoding_errors_are_caught_as_valueerror() -> None:
    violations = [
        handler for package in ("graft", "dsl") for file in (ROOT / package).rglob("*.py") for handler in caught(file)
    ]
    assert violations, "no handler names msgspec at all: does this test still look?"
    assert [violation for violation in violations if violation.rpartition(" ")[2] in TOO_NARROW] == []
