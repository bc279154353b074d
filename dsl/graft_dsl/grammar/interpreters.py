"""The options that make an interpreter run an inline script, such as `bash -c`."""

from __future__ import annotations

import re
from collections.abc import Sequence

SHELLS = frozenset({"sh", "ash", "bash", "dash", "zsh", "ksh", "mksh"})
OPTIONS: dict[str, str] = {**dict.fromkeys(sorted(SHELLS), "-c"), "python": "-c", "python3": "-c"} | dict.fromkeys(
    ("perl", "ruby", "node"), "-e"
)

_TAKES_TEXT = re.compile(r"-[A-Za-z]*[cs][A-Za-z]*")  # -c, -ec; with -s the program is read from standard input


def program_name(words: Sequence[str]) -> str:
    return words[0].rpartition("/")[2] if words else ""


def shebang_program(script: str) -> str:
    """Return the interpreter that a script's `#!` line names, directly or through `env`, or "" if there is none."""
    line = script.lstrip().partition("\n")[0]
    words = line[2:].split() if line.startswith("#!") else []
    if program_name(words) == "env":
        words = [word for word in words[1:] if not word.startswith("-") and "=" not in word]
    return words[0] if words else ""


def with_script_option(words: Sequence[str]) -> list[str]:
    """Append the inline-script option if it is missing: `bash` becomes `bash -c`."""
    option = OPTIONS.get(program_name(words))
    return [*words] if option is None or option in words else [*words, option]


def lacks_script_option(words: Sequence[str]) -> bool:
    """Return whether `words` starts a shell that would treat the script as a file name."""
    rest = words[1:]
    return program_name(words) in SHELLS and all(arg.startswith("-") and not _TAKES_TEXT.fullmatch(arg) for arg in rest)
