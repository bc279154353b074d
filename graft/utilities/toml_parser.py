"""Parsing of TOML with any supported version of tomli.

Some popular packages pin tomli 2.0, and Graft must install next to them. This module makes up for what old versions
lack: the position of an error (before 2.1), and a limit on the parts of a key (before 2.4.1). They also cannot read
the syntax that TOML 1.1 added (before 2.4), so an error there says how to upgrade.
"""

from __future__ import annotations

import re
import sys
from typing import Any, Final

import tomli

from graft.utilities.confusables import describe_confusable

_VERSION: Final = tuple(int(number) for number in re.findall(r"\d+", tomli.__version__)[:3])
READS_TOML_1_1: Final = _VERSION >= (2, 4)
_LIMITS_KEY_PARTS: Final = _VERSION >= (2, 4, 1)

_LOCATED: Final = r"(?s)(?P<reason>.*) \(at (?:line (?P<line>\d+), column (?P<column>\d+)|end of document)\)"
_KEY_PART: Final = r"""(?>[\w-]+|"(?:[^"\\\n]+|\\.)*"?|'[^'\n]*'?)"""
_NEXT_KEY_PART: Final = rf"(?>[ \t]*\.[ \t]*{_KEY_PART})"
_COMMENT_OR_LONG_STRING: Final = r'''#.*|"""(?>(?:[^"\\]+|\\[\s\S]|"(?!""))*)"{0,5}|\'{3}(?>(?:[^']+|'(?!''))*)'{0,5}'''


class TomlError(ValueError):
    """A syntax error. `offset` counts a line ending as one character, and `hint` may be empty."""

    def __init__(self, message: str, reason: str, text: str, offset: int) -> None:
        self.reason = reason
        self.offset = offset
        self.line = text.count("\n", 0, offset) + 1
        self.hint = "" if READS_TOML_1_1 else _upgrade_hint(reason, text, offset)
        if confusable := describe_confusable(text[offset : offset + 1]):
            self.hint = f"found {confusable}"
        super().__init__(f"{message}; {self.hint}" if self.hint else message)


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a document.

    Raises:
        TomlError: If the syntax is invalid.
        RecursionError: If values or keys are nested too deeply.
        ValueError: If an integer has too many digits.
    """
    if not _LIMITS_KEY_PARTS:
        _check_key_parts(text)
    try:
        return tomli.loads(text)
    except tomli.TOMLDecodeError as error:
        text = text.replace("\r\n", "\n")
        reason, offset = (error.msg, error.pos) if hasattr(error, "pos") else _locate(str(error), text)
        raise TomlError(str(error), reason, text, offset) from None


def _locate(message: str, text: str) -> tuple[str, int]:
    """Split the message of an old tomli into the reason and the offset."""
    match = re.fullmatch(_LOCATED, message)
    assert match is not None
    if match["line"] is None:
        return match["reason"], len(text)
    earlier_lines = text.split("\n")[: int(match["line"]) - 1]
    return match["reason"], sum(len(line) + 1 for line in earlier_lines) + int(match["column"]) - 1


def _check_key_parts(text: str) -> None:
    """Raise RecursionError for a key with so many parts that tomli would need quadratic time and memory."""
    limit = sys.getrecursionlimit()
    if text.count(".") < limit:
        return
    too_long = rf"(?P<too_long>{_KEY_PART}{_NEXT_KEY_PART}{{{limit}}})"
    tokens = re.finditer(rf"{_COMMENT_OR_LONG_STRING}|{too_long}|{_KEY_PART}{_NEXT_KEY_PART}*", text)
    if any(token["too_long"] for token in tokens):
        raise RecursionError(f"TOML key has more than the allowed {limit} parts")


def _upgrade_hint(reason: str, text: str, offset: int) -> str:
    """Return the cure for an error at syntax that TOML 1.1 added, or "" for any other error."""
    if re.compile(r"(?<=\\e)|(?<=\\x)[0-9A-Fa-f]{2}").match(text, offset):
        syntax = "the escapes \\e and \\xHH"
    elif re.compile(r"[Tt]?\d{0,2}:\d\d").match(text, offset):
        syntax = "a time without seconds"
    elif re.search("key part|inline table$", reason) and text.startswith(("\n", "#", "}"), offset):
        syntax = "a line break or a trailing comma in an inline table"
    else:
        return ""
    return f"tomli {tomli.__version__} cannot read {syntax}: avoid that, or run `pip install 'tomli>=2.4'`"
