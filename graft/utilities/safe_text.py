"""Escaping of untrusted text for terminals and line-oriented logs."""

from __future__ import annotations

import re

UNSAFE = re.compile(
    r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff\ufdd0-\ufdef"
    r"\ufff9-\ufffb\ufffe\uffff\U000e0000-\U000e007f]"
)
"""Characters that could move the cursor or disguise text: controls other than newline and tab, bidirectional overrides,
line separators, surrogates, tags and noncharacters.
"""
_NOT_ASCII = re.compile(r"[^\x00-\x7e]")


def plain_text(text: str) -> str:
    """Escape the characters that are unsafe to print on a terminal."""
    return UNSAFE.sub(_escape, text)


def one_line(text: str) -> str:
    """Escape unsafe characters and newlines."""
    return plain_text(text).replace("\n", "\\n")


def _escape(match: re.Match[str]) -> str:
    return match[0].encode("ascii", "backslashreplace").decode() if match[0] > "\x7f" else repr(match[0])[1:-1]


def json_text(text: str, *, ascii: bool = False) -> str:
    """Escape the characters in a JSON string that are unsafe on a terminal, or all non-ASCII ones if `ascii`."""
    return (_NOT_ASCII if ascii else UNSAFE).sub(_json_escape, text)


def _json_escape(match: re.Match[str]) -> str:
    units = match[0].encode("utf-16-be", "surrogatepass")
    return "".join(f"\\u{units[at]:02x}{units[at + 1]:02x}" for at in range(0, len(units), 2))


def truncate(text: str, columns: int) -> str:
    """Truncate `text` to `columns` characters with an ellipsis."""
    return text if len(text) <= columns else text[: max(0, columns - 1)] + "…"


def shorten(text: str, limit: int) -> str:
    """Elide the middle of a string longer than `limit`, and escape lone surrogates, which cannot be stored."""
    text = text.encode("utf-8", "backslashreplace").decode()
    if len(text) <= limit:
        return text
    head = limit // 3
    return f"{text[:head]}\n… {len(text) - limit} characters omitted …\n{text[head - limit :]}"
