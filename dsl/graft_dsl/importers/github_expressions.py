"""Translation of GitHub Actions expressions.

https://docs.github.com/en/actions/reference/workflows-and-actions/expressions
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from attrs import evolve

from graft_dsl.importers.github_operands import (
    OPERATORS,
    Operand,
    as_value,
    comparison,
    contains,
    literal,
    lowered,
    one_of,
    printable,
    truth,
)
from graft_dsl.importers.github_operands import Untranslatable as Untranslatable

_TOKEN = re.compile(
    r"\s*(?:(?P<text>'(?:[^']|'')*')|(?P<number>-?\d+(?:\.\d+)?)|(?P<mark>&&|\|\||[!<>=]=|[!<>(),\[\]])"
    r"|(?P<name>[A-Za-z_][\w-]*(?:\.(?:[\w-]+|\*))*))"
)
_WORDS: Final = ("true", "false", "null")

VariableResolver = Callable[[str], Operand | str]
"""Translates a variable such as `github.ref`, or raises Untranslatable."""


def translate_expression(text: str, names: VariableResolver) -> str:
    """Translate the inside of a `${{ … }}` for use in a template. Raises Untranslatable."""
    return printable(parse_operand(text, names))


def parse_operand(text: str, names: VariableResolver) -> Operand:
    """Translate an expression, with what is known about its value. Raises Untranslatable."""
    try:
        return _Parser(text, names).parse()
    except RecursionError:
        raise Untranslatable("such a deeply nested expression") from None


class _Parser:
    """A recursive-descent parser that translates as it goes."""

    def __init__(self, text: str, names: VariableResolver) -> None:
        self._tokens = list(_tokens(text))
        self._names = names

    def parse(self) -> Operand:
        operand = self._or()
        if self._tokens:
            raise Untranslatable(f"`{self._tokens[0][1]}`")
        return operand

    def _accept(self, *marks: str) -> str | None:
        """Consume and return the next token if it is one of `marks`."""
        if self._tokens and self._tokens[0][0] == "mark" and self._tokens[0][1] in marks:
            return self._tokens.pop(0)[1]
        return None

    def _or(self) -> Operand:
        operand = self._and()
        while self._accept("||"):
            operand = _logical(operand, "or", self._and())
        return operand

    def _and(self) -> Operand:
        operand = self._comparison()
        while self._accept("&&"):
            operand = _logical(operand, "and", self._comparison())
        return operand

    def _comparison(self) -> Operand:
        left = self._value()
        symbol = self._accept(*OPERATORS)
        return left if symbol is None else _boolean(comparison(left, symbol, self._value()))

    def _value(self) -> Operand:
        if self._accept("!"):
            return _boolean(f"(not {truth(self._value())})")
        if self._accept("("):
            operand = self._or()
            self._expect(")")
            return evolve(operand, text=f"({operand.text})", test=operand.test and f"({operand.test})")
        if not self._tokens:
            raise Untranslatable("an incomplete expression")
        kind, token = self._tokens.pop(0)
        if kind == "text":
            return literal(token[1:-1].replace("''", "'"))
        if kind == "number":
            return literal(int(number) if (number := float(token)).is_integer() else number)
        if token in _WORDS:
            return literal(json.loads(token))
        if kind == "name":
            value = self._call(token) if self._accept("(") else self._names(token)
            return Operand(value) if isinstance(value, str) else value
        raise Untranslatable(f"`{token}`")

    def _expect(self, mark: str) -> None:
        if self._accept(mark) is None:
            raise Untranslatable(f"an expression with a missing `{mark}`")

    def _call(self, name: str) -> Operand:
        arguments: list[Operand] = []
        while self._accept(")") is None:
            arguments.append(as_value(self._or()))
            if self._accept(",") is None:
                self._expect(")")
                break
        match name.lower(), arguments:
            case "contains", [container, item]:
                is_parsed = container.text.startswith("from_json(")  # the idiom for a list
                return _boolean(contains(evolve(container, kind="list") if is_parsed else container, item))
            case "startswith", [text, start]:
                return _boolean(f"starts_with({lowered(text)}, {lowered(start)})")
            case "endswith", [text, end]:
                return _boolean(f"ends_with({lowered(text)}, {lowered(end)})")
            case "join", [items, *separator]:
                return Operand(f"join({items.text}, {separator[0].text if separator else repr(',')})", "string")
            case "tojson", [value]:
                return Operand(f"json({value.text})", "string")
            case "fromjson", [number] if number.kind == "number":
                return number
            case "fromjson", [text]:
                with suppress(TypeError, ValueError):
                    if text.is_literal:
                        return literal(json.loads(text.values[0]))
                return Operand(f"from_json({text.text})")
        raise Untranslatable(f"`{name}()`")


def _boolean(text: str) -> Operand:
    return one_of(text, (True, False))


def _logical(left: Operand, word: str, right: Operand) -> Operand:
    """Translate `&&` or `||`, which evaluate to one of their operands."""
    left, right = as_value(left), as_value(right)
    text = f"{left.text} {word} {right.text}"
    if word == "and" and left.kind not in ("bool", "number"):  # `and` refuses text such as "false".
        text = f"({right.text} if {truth(left)} else {left.text})"
    operand = Operand(text, left.kind if left.kind == right.kind else "any")
    if left.values and right.values:
        operand = one_of(text, (*(value for value in left.values if bool(value) == (word == "or")), *right.values))
    return evolve(operand, test=f"{truth(left)} {word} {truth(right)}")


def _tokens(text: str) -> list[tuple[str, str]]:
    tokens, at, text = [], 0, text.strip()
    while at < len(text):
        token = _TOKEN.match(text, at)
        if token is None or token.lastgroup is None:
            raise Untranslatable(f"`{text[at:][:20]}`")
        tokens.append((token.lastgroup, token[token.lastgroup]))
        at = token.end()
    return tokens
