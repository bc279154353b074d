"""Split a shell script into simple commands, without running anything.

The result is an approximation for finding file names, and it never fails: malformed input still gives words. `shlex`
is not enough, because it neither looks inside `"$(…)"` nor knows here-documents and variables.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from attrs import define, field

UNKNOWN: Final = "\0"
"""Replaces the part of a word whose value is known only at run time."""
MAX_NESTING: Final = 32
MAX_EXPANSIONS: Final = 10_000

_SEPARATOR: Final = "\1"  # between the words of an unquoted value
_BLANK: Final = re.compile(r"(?:[ \t]|\\\n)+|#[^\n]*")
_PLAIN: Final = re.compile(r"[\w./-]+")
_REDIRECTION: Final = re.compile(r"([\d&]?(?:<<<|<<-?|>>|[<>]&|>\||<>|[<>]))(?!\()[ \t]*")
_ARITHMETIC: Final = re.compile(r"\$?\(\((?:[^()`]|(?<!\$)\([^()]*\))*\)\)")
_VARIABLE: Final = re.compile(r"\$(?:([A-Za-z_]\w*|[\d@*#?$!])|\{(\w*)([^{}]*)\})")
_BRACES: Final = re.compile(r"\{(?:([^{},]*,[^{}]*)|\w+\.\.[\w.]+)\}")


@define
class SimpleCommand:
    """A command's words and its `(operator, word)` redirections. `(` and `)` alone mark the bounds of a subshell.

    `condition` is the `&&` or `||` before it.
    """

    words: list[str] = field(factory=list)
    redirections: list[tuple[str, str]] = field(factory=list)
    condition: str = ""


def simple_commands(
    script: str, variable: Callable[[str], str | None], *, splits_values: bool = False
) -> Iterator[SimpleCommand]:
    """Yield the commands in order of execution. They are parsed lazily, so `variable` can reflect earlier ones."""
    return _Parser(script, variable, splits_values).commands("", 0)


def expand_braces(word: str) -> list[str]:
    """Expand `{a,b}`. Ranges, and alternatives beyond the limit, become unknown."""
    expanded, pending = [], [word]
    for text in pending:
        if (braces := _BRACES.search(text)) is None:
            expanded.append(text)
        else:
            choices = braces[1].split(",") if braces[1] and len(pending) < MAX_EXPANSIONS else [UNKNOWN]
            pending += (text[: braces.start()] + choice + text[braces.end() :] for choice in choices)
    return expanded


class _Parser:
    def __init__(self, script: str, variable: Callable[[str], str | None], splits_values: bool) -> None:
        self._script = script
        self._variable = variable
        self._splits_values = splits_values
        self._position = 0

    def commands(self, closer: str, depth: int) -> Iterator[SimpleCommand]:
        """Yield the commands up to `closer`. A substitution such as `$(…)` runs first, so it precedes its command."""
        command = SimpleCommand()
        delimiters: list[str] = []  # of the here-documents, whose bodies start on the next line
        while (char := self._peek()) and char != closer:
            nested: list[SimpleCommand] = []
            if self._match(_BLANK):
                continue
            # Redirections come first, or `&>` would be taken for a separator and `2>` for a word.
            if redirection := self._match(_REDIRECTION):
                word = self._word(closer, depth, nested)
                if redirection[1] in ("<<", "<<-"):
                    delimiters.append(word)
                else:
                    command.redirections.append((redirection[1], word))
            elif char == "(" and self._match(_ARITHMETIC):
                continue
            elif char in "\n;&|()<>":
                self._position += 1
                condition = self._next_condition(char, command)
                while char == "\n" and delimiters:
                    command.redirections.append(("<<", self._here_document(delimiters.pop(0))))
                yield command
                command = SimpleCommand(condition=condition)
                if char == "(":
                    yield from self._subshell(")", depth)
            else:
                command.words += self._word(closer, depth, nested).split(_SEPARATOR)
            yield from nested
        self._position += 1
        yield command

    def _next_condition(self, separator: str, previous: SimpleCommand) -> str:
        """Return the `&&` or `||` that governs the command after the separator that has just been read, or ""."""
        operator = self._script[self._position - 2 : self._position]
        if operator in ("&&", "||"):
            return operator
        # A condition covers a whole pipeline, and may be followed by a line break.
        is_continued = separator == "|" or (separator == "\n" and not previous.words)
        return previous.condition if is_continued else ""

    def _subshell(self, closer: str, depth: int) -> Iterator[SimpleCommand]:
        if depth < MAX_NESTING:
            yield SimpleCommand(["("])
            yield from self.commands(closer, depth + 1)
            yield SimpleCommand([")"])

    def _word(self, closer: str, depth: int, nested: list[SimpleCommand]) -> str:
        """Read one word, and add the commands that are substituted in it to `nested`."""
        word, quote = "", ""
        while (char := self._peek()) and (quote or char not in f" \t\n;&|()<>{closer}"):
            if plain := self._match(_PLAIN):
                word += plain[0]
                continue
            if char in "$`" and quote != "'":
                value = self._expansion(depth, nested)
                word += _SEPARATOR.join(value.split()) if self._splits_values and not (quote or "=" in word) else value
                continue
            self._position += 1
            if char == "\\" and quote != "'":
                word += self._peek().strip("\n")
                self._position += 1
            elif char in (quote or "'\""):
                quote = "" if quote else char
            else:
                word += char
        return word

    def _expansion(self, depth: int, nested: list[SimpleCommand]) -> str:
        if self._match(_ARITHMETIC):
            return UNKNOWN
        if variable := self._match(_VARIABLE):
            return self._value(variable)
        for opener, closer in (("$(", ")"), ("`", "`")):
            if self._script.startswith(opener, self._position):
                self._position += len(opener)
                nested += self._subshell(closer, depth)
                return UNKNOWN
        self._position += 1
        return "$"

    def _value(self, variable: re.Match[str]) -> str:
        value, operation = self._variable(variable[1] or variable[2]), (variable[3] or "").removeprefix(":")
        if operation.startswith(("-", "=")):
            return value or _VARIABLE.sub(self._value, operation[1:].strip("'\""))
        return UNKNOWN if value is None or operation[:1] not in ("", "?") else value

    def _here_document(self, delimiter: str) -> str:
        body = self._match(re.compile(rf"(.*?)(?:^\t*{re.escape(delimiter)}$|\Z)", re.DOTALL | re.MULTILINE))
        return _VARIABLE.sub(self._value, body[1]) if body else ""

    def _peek(self) -> str:
        return self._script[self._position : self._position + 1]

    def _match(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        if match := pattern.match(self._script, self._position):
            self._position = match.end()
        return match
