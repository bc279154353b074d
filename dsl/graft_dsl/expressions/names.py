"""Error messages for unknown variables and fields."""

from __future__ import annotations

import re

import msgspec

from graft.expressions.functions import FUNCTIONS
from graft.expressions.trees import NODE_FIELDS, ROOTS, is_plain, node_text
from graft.plan.types import Type, field_type, head, render_type, required
from graft_dsl.expressions.scope import ExpressionScope
from graft_dsl.grammar.foreign_syntax import VARIABLES
from graft_dsl.suggest import closest, format_names

MAX_SHOWN_TYPE = 80
MAX_SHOWN_NODES = 8
_SERVICE_VARIABLE = re.compile(r"SERVICE_[A-Z0-9_]+_(PORT|DIR)")
_DASHED = re.compile(r"[A-Za-z]\w*(?:-\w+)+", re.ASCII)


class TypeProblem(msgspec.Struct, frozen=True):
    """A problem without a source span."""

    code: str
    message: str
    suggestion: str | None = None
    expected: str | None = None
    got: str | None = None


def format_type(type_: Type) -> str:
    """Render a type, abbreviating long ones."""
    text = render_type(type_)
    if len(text) <= MAX_SHOWN_TYPE:
        return text
    if head(type_) == "optional":
        return f"{format_type(type_[1])}?"
    return f"{type_[0]}[{format_type(type_[1])}]" if head(type_) in ("list", "table") else head(type_)


def unknown_variable(name: str, scope: ExpressionScope) -> TypeProblem:
    first, _, field = name.partition(".")
    if first == "secrets":
        return _unknown_secret(field, scope)
    if not field and first in scope.nodes:
        return _bare_node(first, "")
    if field and first not in scope.nodes:
        guess = closest(first, scope.nodes)
        if guess:
            return TypeProblem("GR120", f"unknown node `{first}`", f"did you mean `{node_text(guess)}.{field}`?")
        known = format_names(scope.nodes) if 0 < len(scope.nodes) <= MAX_SHOWN_NODES else None
        return TypeProblem("GR120", f"no node `{first}` in this scope", expected=known)
    if field == "errors":
        text = node_text(first)
        return TypeProblem("GR121", f"`{text}` is not mapped, so it has no `errors`", f"`{text}.error`")
    if field:
        return TypeProblem("GR120", f"`{node_text(first)}.{field}` cannot be read here")
    return _unknown_name(first, scope)


def field_of_node(node: str, field: str) -> TypeProblem:
    """Describe a missing `.out`, as in `fetch.total`."""
    return _bare_node(node, f".{field}")


def _bare_node(node: str, rest: str) -> TypeProblem:
    guess = closest(rest[1:], NODE_FIELDS) if rest else None
    text = node_text(node)
    suggestion = f"did you mean `{text}.{guess}`?" if guess else f"use `{text}.out{rest}`"
    return TypeProblem(
        "GR122",
        f"`{text}` is a node, not a value",
        suggestion,
        expected=format_names([f".{candidate}" for candidate in NODE_FIELDS]),
    )


def _unknown_secret(name: str, scope: ExpressionScope) -> TypeProblem:
    known = [candidate.partition(".")[2] for candidate in scope.types if candidate.startswith("secrets.")]
    guess = closest(name, known)
    if not name:
        return TypeProblem(
            "GR120",
            "`secrets` cannot be used as a whole",
            format_names([f"secrets.{candidate}" for candidate in known]),
        )
    return TypeProblem(
        "GR120",
        f"unknown secret `{name}`",
        f"did you mean `secrets.{guess}`?" if guess else "declare it in [secrets]",
    )


def _unknown_name(name: str, scope: ExpressionScope) -> TypeProblem:
    if name == "item":
        return TypeProblem("GR120", "`item` exists only in a node with `for_each`")
    if name == "index":
        return TypeProblem("GR120", "`index` exists only in a node with `for_each` or `repeat`")
    if name == "nodes":
        return TypeProblem(
            "GR120", "`nodes` is not a value", "reference a node: `fetch.out` or `nodes['build-wheel'].out`"
        )
    if name in FUNCTIONS:
        return TypeProblem("GR120", f"`{name}` is a function", f"call it: {FUNCTIONS[name].signature}")
    params = scope.types.get("params", "any")
    if field_type(params, name) is not None and params not in ("any", "record"):
        return TypeProblem("GR120", f"unknown name `{name}`", f"did you mean `params.{name}`?")
    if name in VARIABLES:
        return TypeProblem("GR120", f"unknown name `{name}`", VARIABLES[name])
    variables = [candidate for candidate in scope.types if "." not in candidate]
    guess = closest(name, [*ROOTS, *variables, *scope.nodes])
    if guess is not None and guess in scope.nodes:
        guess = f"{node_text(guess)}.out"
    advice = f"did you mean `{guess}`?" if guess else None
    if _SERVICE_VARIABLE.fullmatch(name):
        advice = f"a service's variables exist only in its step's scripts: write `${name}` in `run`"
    elif guess is None and name.isupper():  # probably an environment variable
        advice = f"{VARIABLES['env']}; in a script, write `${name}` without braces"
    return TypeProblem("GR120", f"unknown name `{name}`", advice)


def _field_text(base: str, name: str) -> str:
    return f"{base}.{name}" if is_plain(name) else f"{base}[{name!r}]"


def dashed_node(text: str, scope: ExpressionScope) -> TypeProblem | None:
    """Detect a node name such as `build-wheel.out` that was parsed as a subtraction."""
    match = _DASHED.match(text)
    if match is None or match[0].partition("-")[0] in scope.types or match[0] not in scope.nodes:
        return None
    name = node_text(match[0])
    return TypeProblem(
        "GR120", f"`{match[0]}` is parsed as a subtraction", f"use `{name}{text[match.end() :] or '.out'}`"
    )


def unknown_field(base: str, type_: Type, name: str) -> TypeProblem:
    """Describe a missing field. `base` is the source text of the object."""
    plain = required(type_)
    if head(plain) == "record":
        known = [field for field, _ in plain[1]]
        guess = closest(name, known)
        message = f"unknown param `{name}`" if base == "params" else f"`{base}` has no field `{name}`"
        if base == "params" and not known:
            return TypeProblem("GR121", message, f"declare it: `[params.{name}]`")
        got = None if guess else format_names(known) if known else "no fields"
        return TypeProblem(
            "GR121", message, f"did you mean `{_field_text(base, guess)}`?" if guess else None, expected=got
        )
    suggestion = None
    if head(plain) == "list":
        suggestion = f"use `column({base}, '{name}')` for the field of every item, or `{base}[0].{name}`"
    elif plain == "string":
        suggestion = f'parse JSON with `from_json({base}).{name}`, or set `output = "json"` on the node'
    return TypeProblem("GR121", f"`{base}` has no fields", suggestion, expected="record", got=format_type(plain))
