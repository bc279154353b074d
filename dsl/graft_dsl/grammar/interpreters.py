"""Inline scripts: the options that make an interpreter run one, such as `bash -c`, and the quoting of a shell."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

SHELLS = frozenset({"sh", "ash", "bash", "dash", "zsh", "ksh", "mksh"})
OPTIONS: dict[str, str] = {**dict.fromkeys(sorted(SHELLS), "-c"), "python": "-c", "python3": "-c"} | dict.fromkeys(
    ("perl", "ruby", "node"), "-e"
)

VALUE_PREFIX: Final = "_ARG_"
"""The start of the variables that carry the values of a template string."""

_HERE_DOCUMENT: Final = re.compile(r"""<<-?[ \t]*(['"\\]?)([A-Za-z_][\w-]*)""")
_CLOSERS: Final = {"'": "'", '"': '"', "#": "\n", "(": ")"}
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


def script_contexts(script: str) -> list[str]:
    """Return the context of each position and of the end: `(` for code, a quote, `#`, `<<` or `<<'`."""
    contexts: list[str] = []
    stack = ["("]
    documents: list[re.Match[str]] = []
    # `contexts` is also the cursor, so appending to it skips an escaped character or a whole here-document.
    while (index := len(contexts)) < len(script):
        char, context = script[index], stack[-1]
        previous = script[index - 1] if index else "\n"
        contexts.append(context)
        if char == "\\" and context in '("':
            contexts.append("\\")
        elif char == _CLOSERS[context] and len(stack) > 1:
            stack.pop()
        elif context == '"' and previous + char == "$(":
            stack.append("(")
        elif context == "(":
            if char in "'\"(" or (char == "#" and previous.isspace()):
                stack.append(char)
            elif previous != "<" and (document := _HERE_DOCUMENT.match(script, index)):
                documents.append(document)
        # The body of a here-document starts on the line after its `<<`, and one line may open several.
        while char == "\n" and documents:
            quote, word = documents.pop(0).groups()
            end = re.compile(rf"^\s*{word}$", re.MULTILINE).search(script, len(contexts))
            contexts += ["<<'" if quote else "<<"] * ((end.end() if end else len(script) + 1) - len(contexts))
    return [*contexts, stack[-1]][: len(script) + 1]
