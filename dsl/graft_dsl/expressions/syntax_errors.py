"""Messages and hints for unsupported syntax."""

from __future__ import annotations

import ast
import keyword
import re
from collections.abc import Callable, Iterable, Sequence

from graft.expressions.functions import FUNCTIONS
from graft.expressions.trees import NODE_FIELDS
from graft.utilities.confusables import find_confusable
from graft_dsl.grammar.translations import STATUS_FUNCTIONS

Rejection = tuple[str, str | None]
"""A message and a suggestion."""

_FORMS: dict[str, Rejection] = {
    "Lambda": ("`lambda` is not supported", "use a comprehension: [x.a for x in items]"),
    "NamedExpr": ("`:=` is not supported", None),
    "Set": ("sets are not supported", "use a list: [a, b]"),
    "SetComp": ("sets are not supported", "use a list: [x for x in items]"),
    "Starred": ("`*` unpacking is not supported", "concatenate lists with a + b"),
    "Await": ("`await` is not supported", None),
    "Yield": ("`yield` is not supported", None),
    "YieldFrom": ("`yield` is not supported", None),
    "Slice": ("a slice must follow a value", "x[start:stop]"),
}

_OPERATORS: dict[str, Rejection] = {
    "BitAnd": ("unsupported operator `&`", "`and`"),
    "BitOr": ("unsupported operator `|`", "`or`"),
    "BitXor": ("unsupported operator `^`", "use `**` for exponentiation"),
    "LShift": ("unsupported operator `<<`", None),
    "RShift": ("unsupported operator `>>`", None),
    "MatMult": ("unsupported operator `@`", None),
}

_NO_CLOCK = "expressions cannot use the clock or randomness"
_FUNCTIONS: dict[str, Rejection] = {
    "map": ("unknown function `map`", "use a comprehension: [f(x) for x in items]"),
    "filter": ("unknown function `filter`", "use a comprehension: [x for x in items if …]"),
    "set": ("sets are not supported", "list(…)"),
    "tuple": ("tuples are not supported", "list(…)"),
    "format": ("unknown function `format`", "use an f-string: f'{x:.2f}'"),
    "repr": ("unknown function `repr`", "json(x)"),
    "type": ("unknown function `type`", None),
    "reversed": ("unknown function `reversed`", "sorted(items, reverse=true)"),
    "avg": ("unknown function `avg`", "sum(xs) / len(xs)"),
    "mean": ("unknown function `mean`", "sum(xs) / len(xs)"),
    "coalesce": ("unknown function `coalesce`", "default(x, y)"),
    "length": ("unknown function `length`", "len(x)"),
    "size": ("unknown function `size`", "len(x)"),
    "concat": ("unknown function `concat`", "a + b"),
    "contains": ("unknown function `contains`", "x in items"),
    "now": (_NO_CLOCK, "now_of_run() is when the run started"),
    "today": (_NO_CLOCK, "now_of_run() is when the run started"),
    "time": (_NO_CLOCK, "now_of_run() is when the run started"),
    "timedelta": ("unknown function `timedelta`", "duration('1d')"),
    "random": (_NO_CLOCK, None),
    "uuid": (_NO_CLOCK, "run.id is unique"),
    "env": ("an expression cannot read the environment", "declare a param, or a secret"),
    "getenv": ("an expression cannot read the environment", "declare a param, or a secret"),
    "open": ("an expression cannot read files", None),
    "print": ("an expression cannot print", None),
    "eval": ("strings cannot be evaluated as code", None),
    "exec": ("strings cannot be evaluated as code", None),
    **{name: (f"unknown function `{name}`", instead) for name, instead in STATUS_FUNCTIONS.items()},
}

_METHODS: dict[str, str] = {
    "startswith": "starts_with({0}, {1})",
    "endswith": "ends_with({0}, {1})",
    "join": "join({1}, {0})",
    "get": "default({0}[{1}], {2})",
    "lstrip": "strip({0})",
    "rstrip": "strip({0})",
    "trim": "strip({0})",
    "splitlines": "split({0}, '\\n')",
    "items": "[… {0}[key] … for key in keys({0})]",
    "includes": "{1} in {0}",
    "contains": "{1} in {0}",
    "has_key": "{1} in {0}",
    "find": "{1} in {0}",
    "index": "{1} in {0}",
    "append": "{0} + [{1}]",
    "extend": "{0} + {1}",
    "format": "f'…'",
    "toLowerCase": "lower({0})",
    "toUpperCase": "upper({0})",
    "length": "len({0})",
    "size": "len({0})",
    "map": "[… for x in {0}]",
    "filter": "[x for x in {0} if …]",
    "sort": "sorted({0})",
    "sorted": "sorted({0})",
    "copy": "{0}",
    "mean": "sum({0}) / len({0})",
}


def braces(text: str, start: int, end: int) -> Rejection | None:
    """Detect `${{ x }}` or `{{ x }}`, which Python parses as a set."""
    before = text[:start].rstrip(" ")
    inner = text[start:end].strip("{} \n")
    if before.endswith(("${", "{")) or text[start:end].startswith("{{"):
        return "templates use a single pair of braces", f"`${{ {inner} }}`"
    return None


def form(node: ast.AST) -> Rejection:
    return _FORMS.get(type(node).__name__, (f"{type(node).__name__} is not supported in expressions", None))


def operator(op: ast.operator) -> Rejection:
    return _OPERATORS.get(type(op).__name__, ("unsupported operator", None))


def piped(node: ast.BinOp, text: Callable[[ast.expr], str]) -> Rejection | None:
    """Detect a Jinja filter such as `names | join(',')`. `text` returns a node's source."""
    called = node.right.func if isinstance(node.right, ast.Call) else node.right
    if not isinstance(node.op, ast.BitOr) or not isinstance(called, ast.Name) or called.id not in FUNCTIONS:
        return None
    arguments = [node.left, *(node.right.args if isinstance(node.right, ast.Call) else ())]
    return "`|` filters are not supported", f"`{called.id}({', '.join(map(text, arguments))})`"


def function(name: str, is_local: bool, closest: Callable[[str, Iterable[str]], str | None]) -> Rejection:
    """Describe a call of an unknown function."""
    if is_local:
        return f"`{name}` is a variable here, not a function", None
    if name in _FUNCTIONS:
        return _FUNCTIONS[name]
    guess = closest(name, FUNCTIONS)
    return f"unknown function `{name}`", f"did you mean `{guess}`?" if guess else None


def method(name: str, texts: Sequence[str]) -> Rejection:
    """Describe a method call. `texts` holds the source of the receiver and the arguments."""
    shown = [text if len(text) <= 40 else "…" for text in texts]
    pattern = _METHODS.get(name)
    if pattern is not None:
        return f"values have no methods: `.{name}()`", pattern.format(*shown, "…", "…", "…")
    if name in FUNCTIONS:
        return f"values have no methods: `.{name}()`", f"{name}({', '.join(shown)})"
    return f"values have no methods: `.{name}()`", None


_FIELDS = "|".join(NODE_FIELDS)
_BY_NAME = r"write `nodes['\1'].\2`"
_HINTS: tuple[tuple[str, str], ...] = (
    (rf"([A-Za-z]\w*(?:-\w+)+)\.({_FIELDS})\b", _BY_NAME),
    (rf"\b({'|'.join(keyword.kwlist)})\.({_FIELDS})\b", _BY_NAME),
    (r"&&", "`and`"),
    (r"\|\|", "`or`"),
    (r"\$", "remove the `$`: variables need no prefix inside an expression"),
    (r"!(?!=)", "`not`"),
    (r"\?", "a if condition else b"),
    (r"<>", "`!=`"),
    (r"===+", "`==`"),
    (r"(?<![=!<>:*/+%-])=(?!=)", "use `==` to compare"),
    (r"\b(?:AND|OR|NOT|IN)\b", "`and`, `or`, `not` and `in` are written in lower case"),
)
ESCAPE = ("invalid escape sequence", "write `\\\\` for a backslash")
_UNFINISHED = r"(?:\b(and|or|not|in|if|else|for)|([-+*/%,.]|[=!<>]=|[<>]))\s*$"
_WORD_FIELD = rf"\.\s*({'|'.join(keyword.kwlist)})\b"
_TEXT = r"'[^'\n]*'|\"[^\"\n]*\""


def syntax(code: str, reason: str) -> tuple[str, str | None, tuple[int, int] | None]:
    """Return a message, hint and span for a syntax error.

    Python's own message (`reason`) and position vary by version, so common mistakes are detected here.
    """
    plain = re.sub(_TEXT, lambda match: "_" * len(match[0]), code)
    if match := re.search(_WORD_FIELD, plain):
        return f"`{match[1]}` is a keyword and cannot follow `.`", f"write ['{match[1]}']", match.span(1)
    if (confusable := find_confusable(plain)) is not None:
        description, fix, at = confusable
        return f"unexpected character: {description}", fix, (at, at + 1)
    if "leading zeros" in reason:
        return "leading zeros are not allowed", None, None
    if "escape" in reason:
        return *ESCAPE, None
    if match := re.search(_UNFINISHED, plain):
        operator = match[1] or match[2]
        return f"expected an operand after `{operator}`", None, (match.start(), match.start() + len(operator))
    for pattern, hint in _HINTS:
        if match := re.search(pattern, plain):
            return "invalid syntax", match.expand(hint), match.span()
    return "invalid syntax", None, None
