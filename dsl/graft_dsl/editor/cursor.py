"""The syntactic context of the cursor in a partially typed TOML document.

The current statement is tokenized up to the cursor. The rest of the document is parsed without it and other invalid
lines, and is cached because it does not change while a line is typed.
"""

from __future__ import annotations

import re
from functools import lru_cache

from attrs import define, field, frozen

from graft_dsl.toml.path_index import PathIndex
from graft_dsl.toml.syntax import STRING, Header, Pair, TomlScanError, scan

MAX_BROKEN_LINES = 20
CACHE_SIZE = 2

_CLOSED = rf"(?>{STRING.pattern})" + r"""(?!(?<="")"|(?<='')')"""
"""A complete string, not counting the first two quotes of a triple quote."""
_TOKEN = re.compile(
    rf"(?P<space>[ \t\n]+|#[^\n]*)|(?P<string>{_CLOSED})"
    r"""|(?P<open>\"\"\"[\s\S]*|'''[\s\S]*|"(?:[^"\\\n]|\\.)*\\?|'[^'\n]*)"""
    r"|(?P<mark>[\[\]{}=,.])|(?P<word>[^\s\[\]{}=,.\"'#]+)"
)

_TRIVIA = re.compile(r"\A(?:[ \t\n]|#[^\n]*)*")


@frozen
class Cursor:
    """The context at the cursor.

    `path` leads to the value being typed or, if `is_key`, to the enclosing table, whose keys are `present`. `word` is
    the partial key or bare value, and `text` the partial string, if the cursor is in one.
    """

    path: tuple[str | int, ...]
    is_key: bool
    word: str = ""
    text: str | None = None
    present: tuple[str, ...] = ()
    is_header: bool = False


@define
class _Frame:
    """A table or list that is open at the cursor. `keys` is the dotted key being typed."""

    is_table: bool
    index: int = 0
    keys: list[str] = field(factory=list)
    is_value: bool = False  # after the `=`
    present: list[str] = field(factory=list)

    def path(self) -> tuple[str | int, ...]:
        if not self.is_table:
            return (self.index,)
        return tuple(self.keys) if self.is_value else tuple(self.keys[:-1])


def find_cursor(text: str, offset: int) -> Cursor:
    """Return the context at `offset`, tolerating any syntax errors."""
    start = text.rfind("\n", 0, offset) + 1
    end = text.find("\n", offset)
    rest = text[:start] + ("" if end < 0 else text[end:])
    table, start = _statement(text[:start])
    before = text[start:offset]
    if before.lstrip().startswith("["):
        return _in_header(before, rest)
    frames, word, string = _open_frames(before)
    path = (*table, *(part for frame in frames for part in frame.path()))
    last = frames[-1]
    is_key = last.is_table and not last.is_value
    present = (*last.present, *(_keys_of(rest).get(path, ()) if is_key else ()))
    return Cursor(path, is_key, word, string, tuple(dict.fromkeys(present)))


def _blank_invalid_lines(text: str) -> str:
    for _ in range(MAX_BROKEN_LINES):
        try:
            for _ in scan(text):
                pass
            return text
        except TomlScanError as stopped:
            text = _without_line(text, stopped.offset)
    return ""


def _without_line(text: str, offset: int) -> str:
    """Replace the line at `offset` with spaces, preserving offsets."""
    start, end = text.rfind("\n", 0, offset) + 1, text.find("\n", offset)
    end = len(text) if end < 0 else end
    return text[:start] + " " * (end - start) + text[end:]


@lru_cache(CACHE_SIZE)
def _statement(before: str) -> tuple[tuple[str, ...], int]:
    """Return the current table and the start of the current statement at the end of `before`."""
    table: tuple[str, ...] = ()
    for _ in range(MAX_BROKEN_LINES):
        end, table = 0, ()
        try:
            for item in scan(before):
                if isinstance(item, Header):
                    table, end = tuple(key.name for key in item.keys), item.end
                elif isinstance(item, Pair) and not before.startswith(("'", '"'), item.value.end):
                    end = item.value.end  # a following quote would open a triple-quoted string
            break
        except TomlScanError as stopped:
            start = end + len(before[end:]) - len(_TRIVIA.sub("", before[end:], count=1))
            frames, _, string = _open_frames(before[start:])
            if len(frames) > 1 or string is not None:
                return table, start
            before = _without_line(before, stopped.offset)
    return table, len(before)


def _in_header(before: str, rest: str) -> Cursor:
    """Return the context inside a header such as `[nodes.fetch.`."""
    *parents, word = re.split(r"\s*\.\s*", before.lstrip().lstrip("["))
    path = tuple(part.strip("\"' ") for part in parents)
    return Cursor(path, True, word, present=tuple(_keys_of(rest).get(path, ())), is_header=True)


@lru_cache(CACHE_SIZE)
def _keys_of(text: str) -> dict[tuple[str | int, ...], list[str]]:
    """Return the keys of every table by path."""
    index = PathIndex()
    index.read(_blank_invalid_lines(text))
    keys: dict[tuple[str | int, ...], list[str]] = {}
    for path in index.keys:
        keys.setdefault(path[:-1], []).append(str(path[-1]))
    return keys


def _open_frames(before: str) -> tuple[list[_Frame], str, str | None]:
    """Return the open containers, partial word and partial string at the end of a statement prefix."""
    frames, word, string = [_Frame(is_table=True)], "", None
    for match in _TOKEN.finditer(before):
        kind, token, last = match.lastgroup, match[0], frames[-1]
        if kind == "space" and last.is_table and not last.is_value:
            continue
        word = ""
        if kind == "open":
            quotes = token[:3] if token[:3] in ('"""', "'''") else token[:1]
            string = token[len(quotes) :]
        elif kind == "mark":
            _apply_punctuation(frames, token)
        elif kind in ("word", "string") and last.is_table and not last.is_value:
            last.keys.append(token.strip("\"'"))
            word = token if kind == "word" else ""
        elif kind == "word":
            word = token
    last = frames[-1]
    if last.is_table and not last.is_value and not word:
        last.keys.append("")  # the key that is about to be typed
    return frames, word, string


def _apply_punctuation(frames: list[_Frame], mark: str) -> None:
    last = frames[-1]
    if mark in "[{":
        frames.append(_Frame(is_table=mark == "{"))
    elif mark in "]}" and len(frames) > 1:
        frames.pop()
    elif mark == "=":
        last.is_value = True
    elif mark == "," and last.is_table:
        last.present += last.keys[:1]
        last.keys, last.is_value = [], False
    elif mark == ",":
        last.index += 1
