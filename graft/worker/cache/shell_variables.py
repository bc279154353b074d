"""Detection of the shell variables that have more than one possible value where a script uses them.

The search for a command's files reads its script once, from top to bottom, and expands each variable to its latest
value. That is a guess if the assignment was in a branch or a loop that has ended, or if a loop or a function uses the
variable before a later assignment. Such a variable is *ambiguous*.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from attrs import define

from graft.worker.cache.shell_words import UNKNOWN, SimpleCommand

KEYWORDS: Final = frozenset({"if", "then", "elif", "else", "while", "until", "do", "!", "{", "time", "exec", "env"})
"""The words that may precede a command."""
MAX_ALTERNATIVES_CHARS: Final = 512

_CLOSERS: Final = {"if": "fi", "case": "esac", "for": "done", "while": "done", "until": "done", "{": "}", "(": ")"}
_REPEATED: Final = ("done", "}")  # the closers of loops and functions
_CONDITIONS: Final = ("&&", "||")
# Arithmetic, `+=` and these built-in commands change a variable in ways that the search does not follow.
_OTHER_ASSIGNMENT: Final = re.compile(
    r"\b(\w+)(?:\+\+|--(?!\w)| *[-+*/]=)|(?:\+\+|\(\( *(?=\w+ *=))(\w+)|\b(?:read|let|unset|getopts) ([^;&|$\n]*)"
)


@define(eq=False)
class _Block:
    """A part of a script that may be skipped or repeated. `closer` is the keyword that ends it, or its condition."""

    closer: str


class ShellVariables:
    """The assignments and uses of the variables of one command, which are reported in the order of its text."""

    def __init__(self) -> None:
        self._blocks = [_Block("")]  # those around the current command
        self._latest: dict[str, tuple[_Block | None, str]] = {}
        self._values = defaultdict[str, dict[str, None]](dict)
        self._pending: list[tuple[str, str | None]] = []
        self._used: set[str] = set()
        self._captured: set[str] = set()  # used by a loop or a function that has not assigned them
        self._ambiguous: set[str] = set()

    def alternatives(self) -> dict[str, str]:
        """Return a word for each ambiguous variable, which expands to the values that it was given and to any other."""
        words = {}
        for name in self._ambiguous & self._used:
            known = ",".join(" ".join(self._values[name]).split())
            words[name] = f"{{{known},{UNKNOWN}}}" if 0 < len(known) <= MAX_ALTERNATIVES_CHARS else UNKNOWN
        return words

    def start_script(self, text: str) -> None:
        for groups in _OTHER_ASSIGNMENT.findall(text):
            self._ambiguous.update(re.findall(r"\w+", " ".join(groups)))

    def use(self, name: str, value: str | None) -> None:
        """Note an expansion. The parser reports it before the keywords of its command, so it counts after those."""
        self._pending.append((name, value))

    def start_command(self, command: SimpleCommand) -> None:
        if command.words and command.words[0] not in ("(", ")") and self._blocks[-1].closer != command.condition:
            if self._blocks[-1].closer in _CONDITIONS:
                self._blocks.pop()
            if command.condition:
                self._blocks.append(_Block(command.condition))
        for word in command.words:
            self._close("fi" if word in ("else", "elif") else word)
            if closer := _CLOSERS.get("if" if word in ("else", "elif") else word):
                self._blocks.append(_Block(closer))
            if word not in KEYWORDS:
                break
        for name, value in self._pending:
            self._check(name, value)
        self._pending.clear()

    def assign(self, name: str, value: str, previous: str | None) -> None:
        if name in self._captured and value != previous:
            self._ambiguous.add(name)
        self._values[name] |= dict.fromkeys([previous or "", value])
        self._latest[name] = (self._blocks[-1], value)

    def expire(self, names: Iterable[str]) -> None:
        """End the assignments that applied to one command only."""
        for name in names:
            self._latest[name] = (None, "")

    def _close(self, closer: str) -> None:
        for index in range(len(self._blocks) - 1, 0, -1):
            if self._blocks[index].closer == closer:
                del self._blocks[index:]
                return

    def _check(self, name: str, value: str | None) -> None:
        self._used.add(name)
        self._values[name][value or ""] = None
        block, assigned = self._latest.get(name, (self._blocks[0], value))
        # The values differ after a script that may or may not have run in the same shell.
        if block is None or block not in self._blocks or assigned != value:
            self._ambiguous.add(name)
        elif any(inner.closer in _REPEATED for inner in self._blocks[self._blocks.index(block) + 1 :]):
            self._captured.add(name)
