"""A position-preserving TOML scanner for diagnostics, editors and the formatter.

Validation is left to tomli: this expects valid TOML, or the valid prefix of a file. It does not run when a flow
compiles cleanly.

tree-sitter-toml was rejected because it supports only TOML 1.0. A single line break in an inline table, which 1.1
allows, turns the whole document into one error node.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Literal

from attrs import define, field

from graft.utilities.toml_parser import TomlError, parse_toml

_SPACE = re.compile(r"[ \t]*")
_TRIVIA = re.compile(r"(?:[ \t\n]++|#[^\n]*+)*+")
_COMMENT = re.compile(r"#[^\n]*")
_BARE = re.compile(r"[A-Za-z0-9_\-]++")
STRING = re.compile(
    r'"""(?>(?:[^"\\]++|\\[\s\S]|"(?!""))*)"{3,5}'
    r"|'''(?>(?:[^']++|'(?!''))*)'{3,5}"
    r'|"(?:[^"\\\n]++|\\[^\n])*+"'
    r"|'[^'\n]*+'"
)
_ATOM = re.compile(r"[^\s,\]}#]++(?: \d[^\s,\]}#]*+)?")  # a number, boolean or datetime


class TomlScanError(Exception):
    """The scanner hit invalid TOML at `offset`."""

    def __init__(self, offset: int) -> None:
        super().__init__(f"invalid TOML at offset {offset}")
        self.offset = offset


@define
class Key:
    """One component of a dotted key: its source `text` and unquoted `name`."""

    name: str
    text: str
    start: int
    end: int


@define
class Value:
    """A value's span. Arrays and tables also have `items`, including comments."""

    kind: Literal["scalar", "array", "table"]
    start: int
    end: int
    items: list[Value | Pair | Comment] = field(factory=list)
    multiline: bool = False  # has a line break between its own items


@define
class Pair:
    keys: list[Key]
    value: Value


@define
class Comment:
    """A comment, either trailing or on its own line."""

    text: str
    start: int
    own_line: bool


@define
class Header:
    """A table header: `[a.b]` or `[[a.b]]`."""

    keys: list[Key]
    array: bool
    start: int
    end: int


@define
class Blank:
    """One or more empty lines."""


Item = Header | Pair | Comment | Blank


def scan(text: str) -> Iterator[Item]:
    """Yield the top-level items of a document. Raises TomlScanError at invalid syntax."""
    at, line_start, size = 0, True, len(text)
    newlines = 0
    while at < size:
        at = _skip(_SPACE, text, at)
        char = text[at : at + 1]
        if char == "\n":
            newlines, line_start, at = newlines + 1, True, at + 1
            if newlines == 2:
                yield Blank()
            continue
        if not char:
            return
        if char == "#":
            end = _skip(_COMMENT, text, at)
            yield Comment(text[at:end].rstrip(), at, line_start)
            at = end
        elif char == "[":
            header = _header(text, at)
            at = header.end
            yield header
        else:
            keys, at = _keys(text, at)
            at = _expect("=", text, _skip(_SPACE, text, at))
            value = _value(text, _skip(_SPACE, text, at))
            at = value.end
            yield Pair(keys, value)
        newlines, line_start = 0, False


def _skip(pattern: re.Pattern[str], text: str, at: int) -> int:
    match = pattern.match(text, at)
    return match.end() if match else at


def _expect(token: str, text: str, at: int) -> int:
    if not text.startswith(token, at):
        raise TomlScanError(at)
    return at + len(token)


def _header(text: str, start: int) -> Header:
    opening, closing = ("[[", "]]") if text.startswith("[[", start) else ("[", "]")
    keys, at = _keys(text, _skip(_SPACE, text, start + len(opening)))
    end = _expect(closing, text, _skip(_SPACE, text, at))
    return Header(keys, opening == "[[", start, end)


def _keys(text: str, at: int) -> tuple[list[Key], int]:
    keys = []
    while True:
        match = _BARE.match(text, at) or STRING.match(text, at)
        if match is None:
            raise TomlScanError(at)
        keys.append(Key(_name(match[0]), match[0], at, match.end()))
        at = match.end()
        dot = _skip(_SPACE, text, at)
        if not text.startswith(".", dot):
            return keys, at
        at = _skip(_SPACE, text, dot + 1)


def _name(text: str) -> str:
    if text[0] not in "\"'":
        return text
    try:
        return next(iter(parse_toml(f"{text} = 0")))
    except TomlError, StopIteration:
        return text


def _value(text: str, start: int) -> Value:
    """Scan a value, using one stack frame per level so that tomli's 400 levels fit the recursion limit."""
    char = text[start : start + 1]
    if char not in ("[", "{"):
        match = (STRING if char in "\"'" and char else _ATOM).match(text, start)
        if match is None:
            raise TomlScanError(start)
        return Value("scalar", start, match.end())
    container = Value("array" if char == "[" else "table", start, start)
    closing = "]" if char == "[" else "}"
    at = start + 1
    while True:
        at = _inner_trivia(text, at, container)
        if text.startswith(closing, at):
            container.end = at + 1
            return container
        if container.kind == "array":
            value = _value(text, at)
            container.items.append(value)
        else:
            keys, at = _keys(text, at)
            at = _expect("=", text, _skip(_SPACE, text, at))
            value = _value(text, _skip(_SPACE, text, at))
            container.items.append(Pair(keys, value))
        at = value.end
        at = _inner_trivia(text, at, container)
        if text.startswith(",", at):
            at += 1
        elif not text.startswith(closing, at):
            raise TomlScanError(at)


def _inner_trivia(text: str, at: int, into: Value) -> int:
    end = _skip(_TRIVIA, text, at)
    if end > at and "\n" in (trivia := text[at:end]):
        into.multiline = True
        if "#" in trivia:
            _inner_comments(trivia, at, text, into)
    return end


def _inner_comments(trivia: str, offset: int, text: str, into: Value) -> None:
    for match in _COMMENT.finditer(trivia):
        at = offset + match.start()
        own_line = not text[max(into.start, text.rfind("\n", into.start, at) + 1) : at].strip()
        into.items.append(Comment(match[0].rstrip(), offset + match.start(), own_line))


_SIMPLE_ESCAPES = {"u": 5, "U": 9, "x": 3}


def string_offsets(raw: str) -> list[int]:
    """Map each character of a string's value, and then its closing quote, to an offset in the literal `raw`."""
    quote = raw[:3] if raw[:3] in ('"""', "'''") else raw[:1]
    at, end = len(quote), len(raw) - len(quote)
    if len(quote) == 3 and raw.startswith("\n", at):
        at += 1
    if quote[0] == "'":
        return list(range(at, end + 1))
    positions = []
    while at < end:
        if raw[at] != "\\":
            positions.append(at)
            at += 1
        elif raw[at + 1] in " \t\n":  # line continuation
            at = _skip(re.compile(r"\s*"), raw, at + 1)
        else:
            positions.append(at)
            at += 1 + _SIMPLE_ESCAPES.get(raw[at + 1], 1)
    return [*positions, end]
