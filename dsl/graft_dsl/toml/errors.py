"""Diagnostics for TOML syntax errors. Imported only when parsing fails."""

from __future__ import annotations

import re
from collections.abc import Iterable

from graft.utilities.confusables import find_confusable
from graft.utilities.toml_parser import TomlError
from graft_dsl.diagnostics import At, DiagnosticReport, NoteAt
from graft_dsl.suggest import quoted
from graft_dsl.toml.large_integers import report_large
from graft_dsl.toml.locations import Offset, TomlSource
from graft_dsl.toml.syntax import STRING

MAX_BRACKETS = 400  # tomli's nesting limit
_SKIPPED = STRING.pattern + r"|#[^\n]*+"
_UNREADABLE = re.compile(rf"{_SKIPPED}|(?P<number>[0-9][0-9_]{{4000,}}+)")
_WORD = re.compile(r"[^\W\d][\w-]*|[$/.~]")  # the start of an unquoted string
_NUMBER_FIRST = re.compile(r"[^=#\"']*=\s*\d[^=#\"']*(#|$)")  # 10m, 1.2.0
_KEYWORD_HINTS = {
    **dict.fromkeys(("true", "false", "yes", "no"), "booleans are written `true` and `false`"),
    **dict.fromkeys(("null", "none", "nil"), 'TOML has no null: write `"${ null }"`'),
}
_BRACKET = re.compile(rf"{_SKIPPED}|[\[\]{{}}]")


def report_parse_error(source: TomlSource, report: DiagnosticReport, error: RecursionError | ValueError) -> None:
    """Convert an exception from tomli to diagnostics."""
    if isinstance(error, RecursionError):
        report.error("GR007", "the file is nested too deeply", Offset(*_too_deep(source.text)))
    elif not isinstance(error, TomlError):
        # Report the first integer that exceeds Python's digit limit, for which tomli gives no position.
        numbers = (match for match in _UNREADABLE.finditer(source.text) if match["number"])
        match = next(numbers, None)
        report_large(report, Offset(*match.span()) if match is not None else ())
    elif (repeated := source.index.duplicates) and repeated[0][1][0] <= error.offset:  # tomli stops at the first error
        _report_repeated(report, repeated)
    else:
        _report_syntax(source, report, error)


def _too_deep(text: str) -> tuple[int, int]:
    """Return the span of the first bracket beyond the limit, or the start of the file for dotted keys."""
    depth = 0
    for match in _BRACKET.finditer(text):
        depth += {"[": 1, "{": 1, "]": -1, "}": -1}.get(match[0], 0)
        if depth > MAX_BRACKETS:
            return match.span()
    return 0, 1


def _report_repeated(report: DiagnosticReport, repeated: Iterable[tuple[At, tuple[int, int]]]) -> None:
    repeated = list(repeated)
    paths = {path for path, _ in repeated}
    for path, span in repeated:
        if any(path[:length] in paths for length in range(1, len(path))):
            continue  # the whole table is duplicated
        notes: list[NoteAt] = [("first defined here", path, "key", None)]
        report.error("GR002", f"duplicate key {quoted('.'.join(map(str, path)))}", Offset(*span), notes=notes)


def _report_syntax(source: TomlSource, report: DiagnosticReport, error: TomlError) -> None:
    message = error.reason[:1].lower() + error.reason[1:]
    start = min(error.offset, len(source.text))
    confusable = find_confusable(source.text, start)
    if confusable is not None and not source.text[start : confusable[2]].strip(" \t"):
        description, hint, at = confusable
        report.error("GR001", f"invalid TOML: found {description}", Offset(at, at + 1), suggestion=hint)
        return
    line = source.text[source.text.rfind("\n", 0, start) + 1 :].partition("\n")[0].strip()
    advice = _value_help(source.text, start) if error.reason == "Invalid value" else _syntax_help(error.reason, line)
    report.error("GR001", f"invalid TOML: {message}", Offset(start, start + 1), suggestion=error.hint or advice)


def _value_help(text: str, start: int) -> str | None:
    if text[start : start + 1] in ("", "\n", "\r", "#"):
        return "the value is missing"
    word = _WORD.match(text, start)
    if word is None:
        return None
    return _KEYWORD_HINTS.get(word[0].lower(), "strings must be quoted")


def _syntax_help(message: str, line: str) -> str | None:
    if "after a statement" in message and _NUMBER_FIRST.match(line):
        key, _, value = line.partition("#")[0].partition("=")
        return f'strings must be quoted: {key.strip()} = "{value.strip()}"'
    if "Expected '='" in message and ":" in line:
        return "use `key = value`"
    if "Expected '='" in message and not line.partition("=")[0].isascii():
        return 'non-ASCII keys must be quoted: "é" = 1'
    if ("newline" in message.lower() or "Illegal character" in message) and line.count('"') % 2:
        return 'add the closing quote, or use `"""` for a multi-line string'
    if "key part" in message and line[:1] and not line.partition("=")[0].isascii():
        return 'non-ASCII keys must be quoted: "é" = 1'
    if "Unescaped '\\'" in message or "escape" in message.lower():
        return "use single quotes for literal backslashes: 'C:\\dir'"
    return None
