"""Characters that look like syntax but are not, as word processors and web pages insert them."""

from __future__ import annotations

import json
import re
from typing import Any

CONFUSABLES: dict[str, tuple[str, str]] = {
    **dict.fromkeys("\u00a0\u202f\u2007", ("a no-break space", "write an ordinary space")),
    **dict.fromkeys("\u200b\u200c\u200d\u2060", ("an invisible zero-width character", "remove it")),
    "\ufeff": ("a byte order mark inside the text", "remove it"),
    "\u3000": ("a wide space", "write an ordinary space"),
    **dict.fromkeys("“”„‟«»″", ("a typographic quote", 'write a straight quote, `"`')),
    **dict.fromkeys("‘’‚‛′", ("a typographic quote", "write a straight quote, `'`")),
    **dict.fromkeys("–—−‐‑", ("a typographic dash", "write a hyphen, `-`")),
    "…": ("an ellipsis", "write three dots"),
    "×": ("a multiplication sign", "write `*`"),
    "＝": ("a wide equals sign", "write `=`"),
    "\r": ("a carriage return", "save the file with Unix line ends"),
}
"""Confusable Unicode character -> (description, hint)."""

_YAML_SPACE = r"(?m)^ *(?:- +)*(?:[\w.-]+(?::|(?=.$))|-)?([\u00a0\u202f\u2007\u3000])"
"""Matches a lookalike of the space that indents a line or follows a key or a dash."""


def find_confusable(text: str, at: int = 0) -> tuple[str, str, int] | None:
    """Return the description, hint and offset of the first confusable character at or after `at`."""
    return next(
        ((*CONFUSABLES[char], offset) for offset, char in enumerate(text[at:], at) if char in CONFUSABLES), None
    )


def describe_confusable(char: str) -> str:
    """Name a confusable character and its cure, or return "" for any other."""
    if char not in CONFUSABLES:
        return ""
    description, hint = CONFUSABLES[char]
    return f"{description} (U+{ord(char):04X}): {hint}"


def describe_json_error(error: json.JSONDecodeError) -> str:
    """Return the reason for a syntax error with the character at which it occurs, but without its position."""
    char = error.doc[error.pos : error.pos + 1]
    if not char:
        found = "the end of the text"
    elif char.isprintable():
        found = f"`{char}`"
    else:
        found = f"U+{ord(char):04X}"
    reason = error.msg.removesuffix(" at").removesuffix(" starting")
    return f"not valid JSON: {reason}, found {describe_confusable(char) or found}"


def starts_line(mark: Any) -> bool:
    """Return whether a YAML node is the first on its line. A value that follows its key cannot be meant as a table."""
    return not mark.buffer[mark.pointer - mark.column : mark.pointer].strip()


def describe_yaml_space(text: str, first_line: int = 1) -> str:
    """Describe the first lookalike of a space where YAML needs a real one, or return "".

    YAML reads it as text, so the parser fails on another line or not at all.
    """
    match = re.search(_YAML_SPACE, text)
    if match is None:
        return ""
    line = first_line + text.count("\n", 0, match.start())
    return f"line {line} has {describe_confusable(match[1])}"
