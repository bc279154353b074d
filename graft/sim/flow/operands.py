"""The values of an invariant's operands, which explain why it is false."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from graft.errors import ExpressionError
from graft.expressions import evaluate
from graft.expressions.trees import Tree, children, free_vars, render, walk
from graft.plan.sim_settings import MEASURES

MAX_OPERANDS: Final = 12
MAX_CHARACTERS: Final = 300  # of one value


def measure_call(variable: str) -> tuple[str, list[str]]:
    """Return the function and arguments that a variable stands for. An ordinary variable has no arguments."""
    function, _, arguments = variable.partition(" ")
    return function, arguments.split(" ", MEASURES[function].steps) if arguments else []


def measure_calls(tree: Tree) -> list[tuple[str, list[str]]]:
    """Return the step functions that an expression calls, each with its step names."""
    calls = map(measure_call, sorted(free_vars(tree)))
    return [(function, arguments[: MEASURES[function].steps]) for function, arguments in calls if arguments]


def source_text(tree: Tree) -> str:
    """Return the source text of part of an invariant."""
    return render(_restore_calls(tree))


def _restore_calls(part: Any) -> Any:
    match part:
        case ("var", str(variable)) if " " in variable:
            function, arguments = measure_call(variable)
            return ("call", function, tuple(("const", argument) for argument in arguments), ())
        case tuple():
            return tuple(map(_restore_calls, part))
    return part


def operand_values(tree: Tree, lookup: Callable[[str], Any]) -> tuple[tuple[str, str], ...]:
    """Return the source text and the abbreviated JSON value of each operand, in source order."""
    operands = {source_text(operand): operand for operand in _operands(tree)}
    return tuple((text, _format_value(operand, lookup)) for text, operand in list(operands.items())[:MAX_OPERANDS])


def _operands(tree: Tree) -> Iterator[Tree]:
    """Yield both sides of each comparison, and the variables and fields that they are computed from."""
    if _is_path(tree):
        function, steps = measure_call(tree[1]) if tree[0] == "var" else ("", [])
        yield from [("var", f"count {step}") for step in steps] if function == "order" else [tree]
        return
    for child in children(tree):
        if tree[0] == "compare" and free_vars(child) and not _reads_item(child):
            yield child
        yield from _operands(child)


def _is_path(tree: Tree) -> bool:
    return tree[0] == "var" or (tree[0] == "attr" and _is_path(tree[1]))


def _reads_item(tree: Tree) -> bool:
    """Return whether an expression reads a variable of an enclosing comprehension."""
    parts = list(walk(tree))
    loops = [loop for part in parts if part[0] in ("listcomp", "dictcomp") for loop in part[-1]]
    return any(part[0] == "local" and not any(part[1] in names for names, _, _ in loops) for part in parts)


def _format_value(tree: Tree, lookup: Callable[[str], Any]) -> str:
    try:
        return abbreviate(evaluate(tree, lookup))
    except ExpressionError:
        return "(missing)"


def abbreviate(value: Any) -> str:
    """Return a value as one line of JSON, truncated for a message."""
    text = msgspec.json.format(msgspec.json.encode(value), indent=0).decode()
    return text if len(text) <= MAX_CHARACTERS else f"{text[:MAX_CHARACTERS]}…"
