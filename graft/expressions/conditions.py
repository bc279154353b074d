"""Truth tests, which refuse text such as "false" that would count as true.

Any text but the empty one is true, and flows rely on that to test for output. A type cannot tell such a test from a
command that prints its verdict, so the value decides, at run time.

`or` refuses nothing: it may supply a default, and it passes true text on to whatever tests its result.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from graft.errors import ExpressionError
from graft.expressions.budget import Strictness
from graft.expressions.trees import Tree, brief, free_vars
from graft.expressions.typed_operands import is_true

TESTING_FUNCTIONS: Final = frozenset({"bool", "bit_and", "bit_not", "any", "all", "count"})

FALSE_IN_FILTERS: Final = frozenset({"false"})  # a filter that drops empty lines must keep "0" and "NO"
FALSE_WORDS: Final = FALSE_IN_FILTERS | {"no", "off", "0", "null", "none"}
_MAX_LENGTH: Final = 16  # of a word with its padding, so that long text is not copied


def holds(strictness: Strictness, value: Any, tree: Tree, refused: frozenset[str] = FALSE_WORDS) -> bool:
    """Return the truth of `value`, which is the result of `tree`. Raises ExpressionError for a `refused` word."""
    if type(value) is str:
        _check_text(strictness, value, tree, refused, "is")
    return is_true(value)


def check_arguments(
    strictness: Strictness, function: str, values: Sequence[Any], trees: Sequence[Tree], refused: frozenset[str]
) -> None:
    """Check the values whose truth one of the `TESTING_FUNCTIONS` is about to test."""
    if function in ("bool", "bit_and", "bit_not"):
        if type(values[0]) is str:
            _check_text(strictness, values[0], trees[0], refused, "is")
    elif len(values) == 1 and type(values[0]) is list:
        for item in values[0]:
            if type(item) is str:
                _check_text(strictness, item, trees[0], refused, "contains")


def _check_text(strictness: Strictness, text: str, tree: Tree, refused: frozenset[str], verb: str) -> None:
    if len(text) <= _MAX_LENGTH and text.strip().lower() in refused and Strictness.TEXT in strictness:
        message = f'`{brief(tree)}` {verb} the text "{text.strip()}", which would count as true'
        raise ExpressionError(message, where=brief(tree), hint=_hint(tree, is_list=verb == "contains"))


def _hint(tree: Tree, *, is_list: bool) -> str:
    name = brief(tree) if tree[0] in ("var", "local", "attr", "index", "call") else f"({brief(tree)})"
    if is_list:
        return f"compare each item, as in `[x != '' for x in {name}]`"
    hint = (
        f"write `{name} != ''` to test for any text, compare it with `==`, or convert it with `int()` or `from_json()`"
    )
    if any(variable.endswith(".out") for variable in free_vars(tree)):
        return f'{hint}; or let its step print `true` or `false`, and set `returns = "bool"` there'
    return f"{hint}; or give the param the type `bool`" if "params" in free_vars(tree) else hint
