"""The patterns that account for all that a command's shell can take from the listing of a directory.

A trace shows that the shell has listed a directory, but not which names it was looking for. Unlike the search for a
command's files, this must not overlook a pattern, so it accepts only plain scripts.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from graft.worker.cache.shell_words import UNKNOWN

_QUOTED: Final = re.compile(r'''\\.|'[^']*'|"(?:[^"\\`$]|\\.|\$(?!\())*"''', re.DOTALL)
_WILDCARD: Final = re.compile(r"[*?]|\[.*\]")
_HIDES_PATTERNS: Final = re.compile(
    r"""[$`'"#]|<<|\b(eval|source|shopt|alias|trap|compgen|GLOBIGNORE)\b|(?<![^\s;&|(])\.[ \t]+[^\s;&|)<>]"""
)
"""An unquoted expansion, further code, other rules of matching, or text in which a quote need not have a partner."""
_STARTUP_VARIABLES: Final = ("BASH_ENV", "BASH_FUNC_", "BASHOPTS")


def find_patterns(script: str, variables: Iterable[str], programs: Iterable[str]) -> set[str]:
    """Return patterns in which only `*` is a wildcard, or none if the shell may have used others. It blocks.

    `variables` are the names in its environment, and `programs` are the files that were executed.
    """
    text = _QUOTED.sub(UNKNOWN, script)
    words = list(filter(_WILDCARD.search, re.split(r"[\s;&|()<>]+", text)))
    if not words or _HIDES_PATTERNS.search(text) or any("{" in word for word in words):
        return set()
    if any(name.startswith(_STARTUP_VARIABLES) for name in variables) or not all(map(_starts_new_process, programs)):
        return set()
    patterns: set[str] = set()
    for name in filter(_WILDCARD.search, "/".join(words).split("/")):
        # A quoted part may be anything, even the end of one name and the start of another.
        patterns.update(_WILDCARD.sub("*", name).replace(UNKNOWN, "*/*").split("/"))
    return patterns if all(pattern.strip("*") for pattern in patterns) else set()


def _starts_new_process(program: str) -> bool:
    """Return whether the kernel can execute a file. Bash runs any other as a script, in a copy of itself."""
    with suppress(OSError), open(program, "rb") as file:
        return file.read(4).startswith((b"#!", b"\x7fELF"))
    return False
