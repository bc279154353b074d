"""A pre-scanner that runs before Python's parser.

It finds the end of an embedded expression, extracts f-strings, and rejects comments, unterminated strings and
unbalanced or deeply nested brackets. The expression can then be safely parenthesized, to allow line breaks, and cannot
overflow the parser's stack.

F-strings are parsed here so that they have exact positions, and follow the 3.12 quoting rules in every version.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Literal

import msgspec

MAX_BRACKETS = 80
MAX_CHAIN = 500
"""Well above the tree depth limit, and well below what overflows Python's parser on a 512 KiB stack."""

MAX_FSTRINGS = 500
MAX_FSTRING_DEPTH = 5

_TOKEN = re.compile(
    r"""(?P<string>(?P<prefix>(?!(?:if|in|or)\b)[A-Za-z]{0,2})(?P<quote>'''|\"{3}|'|"))|(?P<word>\w+)|(?P<open>[(\[{])|(?P<close>[)\]}])
        |(?P<comma>,)|(?P<operator>[-+*/%~.@]|\|\||&&)|(?P<comment>\#)|(?P<unequal>!=)|(?P<stop>[:!])""",
    re.VERBOSE,
)
_CLOSED = {"(": ")", "[": "]", "{": "}"}
_REST = {
    "'": re.compile(r"(?:[^'\\\n]|\\.)*+'", re.DOTALL),
    '"': re.compile(r'(?:[^"\\\n]|\\.)*+"', re.DOTALL),
    "'''": re.compile(r"(?:[^\\]|\\.)*?'''", re.DOTALL),
    '"""': re.compile(r'(?:[^\\]|\\.)*?"""', re.DOTALL),
}
_PREFIXES = frozenset({"", "r", "u", "b", "br", "rb", "f", "fr", "rf"})


# Fast path: without strings, braces or comments, the first `}` ends the `${…}`.
_OPEN = re.compile(r"[^'\"{}#]*")

# Fast path: short expressions with simple strings and at most two levels of brackets.
_MAX_SIMPLE = 200
_FLAT = r"""[^'"{}#()\[\]]++|(?<![A-Za-z'])'[^'\\\n]*+'(?!')"""
_NESTED = rf"{_FLAT}|\((?:{_FLAT})*\)|\[(?:{_FLAT})*\]"
_SIMPLE = re.compile(rf"(?:{_FLAT}|\((?:{_NESTED})*\)|\[(?:{_NESTED})*\])*")


class ScanError(Exception):
    """A syntax error with its diagnostic code and span."""

    def __init__(self, code: str, message: str, start: int, end: int, suggestion: str | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.start = start
        self.end = max(end, start + 1)
        self.suggestion = suggestion


class FString(msgspec.Struct, frozen=True):
    """The span of an f-string, including its prefix and quotes."""

    start: int
    end: int


class Field(msgspec.Struct, frozen=True):
    """A replacement field of an f-string: offsets of its expression, and its format specification."""

    start: int
    end: int
    spec: str = ""


def scan(
    text: str, start: int, end: int, stops: Literal["", "}", ":!}"] = "", depth: int = 0
) -> tuple[int, list[FString]]:
    """Return the end offset of the expression at `start` and its f-strings, or raise ScanError.

    It ends at the first unbracketed character in `stops`, or at `end` if `stops` is empty.
    """
    fstrings: list[FString] = []
    opened: list[int] = []
    chains = _Chains()
    at, before = start, None
    while token := _TOKEN.search(text, at, end):
        at = token.end()
        match token.lastgroup:
            case "word":
                chains.word(token[0])
            case "open":
                opened.append(token.start())
                if len(opened) > MAX_BRACKETS:
                    raise ScanError("GR102", f"brackets nest deeper than {MAX_BRACKETS} levels", token.start(), at)
                chains.open()
            case "close":
                if not opened and token[0] in stops:
                    return token.start(), fstrings
                _close(text, opened, token.start())
                chains.close()
            case "stop" if not opened and token[0] in stops:
                return token.start(), fstrings
            case "comma" | "stop":
                chains.comma()
            case "operator":
                chains.operator()
            case "comment":
                raise ScanError("GR101", "comments are not allowed in expressions", token.start(), at)
            case "string":
                _reject_concatenation(text, token, before)
                at = _string(text, token, end, fstrings, depth)
        if chains.length > MAX_CHAIN:
            raise ScanError("GR102", f"more than {MAX_CHAIN} operators in a row", token.start(), at)
        before = (token, at)
    if opened:
        raise ScanError("GR101", f"`{text[opened[-1]]}` is never closed", opened[-1], opened[-1] + 1)
    if stops:
        raise ScanError("GR110", "this `{` is never closed", start - 1, start)
    return end, fstrings


def is_simple(text: str, start: int, end: int) -> bool:
    """Return whether `scan` can be skipped for this span."""
    return end - start <= _MAX_SIMPLE and _SIMPLE.fullmatch(text, start, end) is not None


def find_simple_end(text: str, start: int) -> int | None:
    """Return the offset of the closing `}`, or None if finding it requires `scan`."""
    token = _OPEN.match(text, start)
    end = token.end() if token else start
    return end if text[end : end + 1] == "}" else None


def _reject_concatenation(text: str, token: re.Match[str], before: tuple[re.Match[str], int] | None) -> None:
    """Reject implicit concatenation with an f-string."""
    if before is None or before[0].lastgroup != "string" or text[before[1] : token.start()].strip():
        return
    if any("f" in literal["prefix"].lower() for literal in (token, before[0])):
        raise ScanError(
            "GR101", "f-strings cannot be concatenated implicitly", before[0].start(), token.end(), "use `+`"
        )


class _Chains:
    """An upper bound on the AST depth, from the length of the current operator chain.

    A comma resets the chains within its brackets, and `and` and `or` reset those of tighter operators. Brackets inherit
    the enclosing chain.
    """

    def __init__(self) -> None:
        self.tight = 0
        self.loose = 0
        self.stack: list[tuple[int, int]] = [(0, 0)]

    @property
    def length(self) -> int:
        return self.tight + self.loose

    def operator(self) -> None:
        self.tight += 1

    def word(self, word: str) -> None:
        if word in ("if", "lambda"):
            self.loose += 1
        elif word in ("not", "await"):
            self.tight += 1
        elif word in ("and", "or"):
            self.tight = self.stack[-1][0]

    def open(self) -> None:
        self.tight += 1
        self.stack.append((self.tight, self.loose))

    def close(self) -> None:
        self.tight, self.loose = self.stack.pop()

    def comma(self) -> None:
        self.tight, self.loose = self.stack[-1]


def _close(text: str, opened: list[int], at: int) -> None:
    if not opened:
        raise ScanError("GR101", f"unmatched `{text[at]}`", at, at + 1)
    expected = _CLOSED[text[opened.pop()]]
    if text[at] != expected:
        raise ScanError("GR101", f"expected `{expected}`, got `{text[at]}`", at, at + 1)


def _string(text: str, token: re.Match[str], end: int, fstrings: list[FString], depth: int) -> int:
    """Scan a string literal, and return its end offset."""
    prefix, quote = token["prefix"].lower(), token["quote"]
    if prefix not in _PREFIXES:
        raise ScanError("GR101", f"invalid string prefix `{token['prefix']}`", token.start(), token.end())
    if "f" in prefix:
        if depth >= MAX_FSTRING_DEPTH:
            raise ScanError(
                "GR102", f"f-strings nest deeper than {MAX_FSTRING_DEPTH} levels", token.start(), token.end()
            )
        at = token.end()
        for _ in _segments(text, token.end(), end, quote, "r" in prefix, depth):
            at = _[1]
        fstrings.append(FString(token.start(), at))
        if len(fstrings) > MAX_FSTRINGS:
            raise ScanError("GR102", f"more than {MAX_FSTRINGS} f-strings", token.start(), token.end())
        return at
    rest = _REST[quote].match(text, token.end(), end)
    if rest is None:
        raise _unclosed(text, token.start(), token.end(), end)
    return rest.end()


def string_spans(code: str) -> Iterator[tuple[int, int]]:
    """Yield the span of each string literal. `code` must have passed `scan` and contain no f-strings."""
    at = 0
    while (token := _TOKEN.search(code, at)) is not None:
        at = token.end()
        if token["string"]:
            rest = _REST[token["quote"]].match(code, at)
            assert rest is not None, "scan() has seen that it is closed"
            at = rest.end()
            yield token.start(), at


def _unclosed(text: str, start: int, inside: int, end: int) -> ScanError:
    """Describe an unterminated string that opens at `start` and whose content starts at `inside`."""
    line = text.find("\n", inside, end)
    quote = text[inside - 1]
    if 0 <= line < text.find(quote, inside, end):
        hint = "TOML expands `\\n` in double-quoted strings; write `\\\\n`"
        return ScanError("GR101", "line break in a string literal", start, line + 1, hint)
    if text[inside : inside + 2] == f"\\{quote}":
        hint = "a backslash is written `\\\\` in an expression, and `\\\\\\\\` in a double-quoted TOML string"
        return ScanError("GR101", "the backslash escapes the quote", start, end, hint)
    return ScanError("GR101", "unterminated string literal", start, end)


_Segment = tuple[Literal["text", "field", "end"], int, "str | Field"]


def split_fstring(text: str, fstring: FString, depth: int) -> list[str | Field]:
    """Split a scanned f-string into unquoted literal source and fields."""
    token = _TOKEN.match(text, fstring.start)
    assert token is not None, "scan() found it here"
    raw = "r" in token["prefix"].lower()
    segments = _segments(text, token.end(), fstring.end, token["quote"], raw, depth)
    return [segment for form, _, segment in segments if form != "end"]


def literal_source(text: str, fstring: FString, segment: str) -> str:
    """Quote a literal segment of an f-string as a plain string literal."""
    token = _TOKEN.match(text, fstring.start)
    assert token is not None, "scan() found it here"
    prefix = "r" if "r" in token["prefix"].lower() else ""
    return f"{prefix}{token['quote']}{segment}{token['quote']}"


_BREAKS = {
    quote: re.compile(
        rf"\\(?:N\{{[^{{}}\n]*\}}|.)|\{{\{{|\}}\}}|\{{|\}}|{quote}" + ("|\n" if len(quote) == 1 else ""), re.DOTALL
    )
    for quote in _REST
}


def _segments(text: str, at: int, end: int, quote: str, raw: bool, depth: int) -> Iterator[_Segment]:
    """Yield (kind, end offset, value) for each segment of an f-string, followed by an "end" marker."""
    start, literal = at, ""
    while True:
        token = _BREAKS[quote].search(text, at, end)
        if token is None or token[0] == "\n":
            raise _unclosed(text, start - len(quote), start, end)
        literal += text[at : token.start()]
        at = token.end()
        match token[0]:
            case "{{" | "}}":
                literal += token[0][0]
            case "}":
                raise ScanError("GR101", "a single `}` in an f-string: write `}}`", token.start(), at)
            case "{":
                if literal:
                    yield "text", at, literal
                literal = ""
                field, at = _field(text, at, end, depth)
                yield "field", at, field
            case mark if mark == quote:
                if literal:
                    yield "text", at, literal
                yield "end", at, ""
                return
            case escape if raw and escape.startswith("\\N"):
                literal, at = literal + "\\N", token.start() + 2
            case escape:
                literal += escape


def _field(text: str, start: int, end: int, depth: int) -> tuple[Field, int]:
    stop, _ = scan(text, start, end, ":!}", depth + 1)
    if text[stop] == "!":
        raise ScanError("GR111", "`!` conversions are not supported", stop, stop + 1, "write str(x) or json(x)")
    if text[stop] == "}":
        return Field(start, stop), stop + 1
    close = text.find("}", stop, end)
    brace = text.find("{", stop, end)
    if close < 0 or 0 <= brace < close:
        raise ScanError("GR111", "a format spec cannot contain expressions", stop, close + 1 if close > 0 else end)
    return Field(start, stop, text[stop + 1 : close]), close + 1


def split_template(text: str) -> Iterator[str | Field]:
    """Split a template into literal strings and `${…}` fields, or raise ScanError."""
    at, literal = 0, ""
    while (mark := text.find("${", at)) >= 0:
        if mark > at and text[mark - 1] == "$":
            literal += text[at : mark - 1] + "${"
            at = mark + 2
            continue
        literal += text[at:mark]
        stop = find_simple_end(text, mark + 2)
        try:
            if stop is None:
                stop, _ = scan(text, mark + 2, len(text), "}")
        except ScanError as error:
            if error.code == "GR110":
                raise ScanError("GR110", "`${` is never closed: a `}` is missing", mark, mark + 2) from None
            raise
        if literal:
            yield literal
        literal = ""
        yield Field(mark + 2, stop)
        at = stop + 1
    if literal or text[at:]:
        yield literal + text[at:]
