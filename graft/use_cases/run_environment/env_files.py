"""Environment variables from `.env` files.

`${...}` is expanded as in Docker Compose. Unlike there, other dollar signs are usually literal, so that a password such
as `pa$word` stays intact: `$NAME` is a reference only if the same file defines NAME earlier, and `$$` is an escape only
in front of a reference.
"""

from __future__ import annotations

import io
import os
import re
from collections import ChainMap
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from attrs import define, field

from graft.errors import UsageError
from graft.use_cases.files import read_text

_NAME: Final = re.compile(r"[\w.-]+", re.ASCII)
_DOLLAR: Final = re.compile(r"\$(?P<escape>\$)?(?:(?P<brace>\{)|(?P<name>[A-Za-z_]\w*))?", re.ASCII)
_BRACED: Final = re.compile(r"([A-Za-z_][\w.]*)(?:(:?)([-+?])(.*))?", re.ASCII | re.DOTALL)
_FORM: Final = re.compile(r"(\w*)(:[=?+-]?|##?|%%?|//?|\^\^?|,,?|[=!@\[])?")  # the operators of Bash
_FOREIGN: Final = re.compile(r"[\w.-]+:[A-Za-z_]", re.ASCII)  # the placeholder of another program, as in `${env:HOME}`
_ESCAPED_DOLLAR: Final = "\0"  # stands for `\$` while a value is parsed and expanded; no file may contain it
_DOUBLE_BACKSLASH: Final = re.compile(r"'(?:[^'\\]|\\[^\\])*\\\\")
_BACKSLASH_WARNING: Final = (
    r"`\\` in single quotes is read as one backslash, but as two by Docker Compose; "
    r"use double quotes, with `\\` for each backslash and `\$` for each dollar sign"
)
_HINT: Final = "write NAME=value, and close every quote"
_LITERAL_HINT: Final = "for a literal value, use single quotes"
_FORMS_HINT: Final = "use ${NAME}, optionally with `:-`, `-`, `:+`, `+`, `:?` or `?` after NAME; " + _LITERAL_HINT


def read_env_files(paths: Sequence[str], warn: Callable[[str], None] = lambda _: None) -> dict[str, str]:
    """Return the variables that the files add to this process's. Later files win. Raises UsageError.

    `dotenv_values` is not used, because it skips malformed lines and expands `${NAME}` within single quotes.
    """
    from dotenv.parser import parse_stream

    values: dict[str, str] = {}
    for path in paths:
        expander = _Expander(ChainMap(values, os.environ), warn)
        for name, value, (text, line), is_malformed in parse_stream(_open(path)):
            # The parser counts the blank lines before an assignment as part of it.
            line += text.removesuffix(text.lstrip()).count("\n")
            if is_malformed or "\0" in text or not (name is None or _NAME.fullmatch(name)):
                raise UsageError(f"{path}:{line}: invalid assignment", hint=_HINT)  # the text may be secret
            if name is None or value is None:
                continue
            if name not in os.environ:  # The process's own variables win over every file.
                quote = text.partition("=")[2].lstrip()[:1]
                if quote == '"':  # once parsed, `\$` and `\\$` look the same
                    marked = re.sub(r"\\.", lambda match: _ESCAPED_DOLLAR if match[0] == r"\$" else match[0], text)
                    value = next(parse_stream(io.StringIO(marked))).value or ""
                elif quote == "'" and _DOUBLE_BACKSLASH.match(text.partition("=")[2].lstrip()):
                    warn(f"{path}:{line}: {_BACKSLASH_WARNING}")
                value = os.fsdecode(value.encode())  # steps get the file's bytes, whatever the locale
                values[name] = value if quote == "'" else expander.expand_value(value, f"{path}:{line}")
            expander.defined.add(name)
    return values


def _open(path: str) -> io.StringIO:
    return io.StringIO(read_text(Path(path)).removeprefix("\ufeff"), newline=None)


@define
class _Expander:
    """The expansion of one file's values. They may be secret, so messages quote only references."""

    variables: Mapping[str, str]
    warn: Callable[[str], None]
    defined: set[str] = field(factory=set)  # by the earlier lines of this file
    location: str = ""

    def expand_value(self, text: str, location: str) -> str:
        self.location = location
        try:
            return self._expand(text).replace(_ESCAPED_DOLLAR, "$")
        except RecursionError:
            raise self._error("`${...}` is nested too deeply", _LITERAL_HINT) from None

    def _expand(self, text: str) -> str:
        result, position = "", 0
        while match := _DOLLAR.search(text, position):
            result += text[position : match.start()]
            name, position = match["name"], match.end()
            if not match["brace"] and name not in self.defined:
                result += match[0]
                self._check_literal(match)
            elif match["escape"]:
                result += match[0][1:]
            elif name:
                result += self.variables[name]
            elif "}" not in text[position:]:
                result += match[0]
                self.warn(f"{self.location}: `${{` is not closed, so it is kept; add `}}`, or use single quotes")
            elif _FOREIGN.match(text, position):
                result += match[0]
                self.warn(f"{self.location}: `${{PREFIX:NAME}}` is not expanded; {_LITERAL_HINT}")
            else:
                end = self._closing_brace(text, position)
                result += self._substitute(text[position:end])
                position = end + 1
        return result + text[position:]

    def _check_literal(self, match: re.Match[str]) -> None:
        """Warn about literal text that Compose would replace."""
        if match["escape"]:
            self.warn(f"{self.location}: `$$` is kept as two dollar signs; write the exact value in single quotes")
        elif (name := match["name"]) and name in self.variables:
            fix = f"write ${{{name}}} to expand it, or use single quotes"
            self.warn(f"{self.location}: ${name} is not expanded, because this file does not define it earlier; {fix}")

    def _closing_brace(self, text: str, start: int) -> int:
        """Return the position of the matching brace, or else of the last one."""
        depth = 1
        for position in range(start, len(text)):
            depth += (text[position] == "{") - (text[position] == "}")
            if not depth:
                return position
        return text.rindex("}", start)

    def _substitute(self, reference: str) -> str:
        """Return the value of `${reference}`."""
        if _NAME.fullmatch(reference) and reference in self.variables:  # a name may contain `-`
            return self.variables[reference]
        if not (match := _BRACED.fullmatch(reference)):
            name, operator = _FORM.findall(reference)[0]
            raise self._error(f"unsupported form `${{{name and 'NAME'}{operator}...}}`", _FORMS_HINT)
        name, colon, operator, word = match.groups()
        value = self.variables.get(name)
        if value or (value is not None and not colon):
            return self._expand(word) if operator == "+" else value
        if operator == "?":
            problem = f"{name} is {'not set' if value is None else 'empty'}{word and ': '}{word}"
            raise self._error(
                problem.replace(_ESCAPED_DOLLAR, "$"), f"set {name} in the environment or an earlier line"
            )
        if not operator:
            self.warn(f"{self.location}: {name} is not set, so it expands to nothing; set it, or write ${{{name}:-}}")
        return self._expand(word) if operator == "-" else ""

    def _error(self, problem: str, hint: str) -> UsageError:
        return UsageError(f"{self.location}: {problem}", hint=hint)
