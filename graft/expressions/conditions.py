"""Truth tests, which warn of text such as "false" that counts as true.

Any text but the empty one is true, and flows rely on that to test for output. A type cannot tell such a test from a
command that prints its verdict, so only the value at run time leads to a warning. The result never changes.

`or` does not warn: it may supply a default, and it passes true text on to whatever tests its result.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from graft.expressions.budget import Meter
from graft.expressions.trees import Tree, brief
from graft.expressions.typed_operands import is_true

TESTING_FUNCTIONS: Final = frozenset({"bool", "bit_and", "any", "all", "count"})

_FALSE_WORDS: Final = frozenset({"false", "no", "off", "0", "null", "none"})
_MAX_LENGTH: Final = 16  # of a word with its padding, so that long text is not copied
_ADVICE: Final = (
    'let its step print `true` or `false` and set `returns = "bool"` there, or compare the text with `==` or `!=`'
)


def holds(meter: Meter, value: Any, tree: Tree) -> bool:
    """Return the truth of `value`, which is the result of `tree`."""
    if type(value) is str:
        _check_text(meter, value, tree, "was")
    return is_true(value)


def check_arguments(meter: Meter, function: str, values: Sequence[Any], trees: Sequence[Tree]) -> None:
    """Check the values whose truth one of the `TESTING_FUNCTIONS` is about to test."""
    if function in ("bool", "bit_and"):
        _check_text(meter, values[0], trees[0], "was")
    elif len(values) == 1 and type(values[0]) is list:
        for item in values[0]:
            if type(item) is str:
                _check_text(meter, item, trees[0], "contained")


def _check_text(meter: Meter, value: Any, tree: Tree, verb: str) -> None:
    if meter.warn is not None and (warning := describe_false_text(value, tree, verb)):
        meter.warn(warning)
        meter.warn = None  # a comprehension would repeat it for each item


def describe_false_text(value: Any, tree: Tree, verb: str = "was") -> str:
    """Return the warning for a value that is tested, or "" if it needs none."""
    if type(value) is not str or len(value) > _MAX_LENGTH or value.strip().lower() not in _FALSE_WORDS:
        return ""
    return f'`{brief(tree)}` {verb} the text "{value.strip()}", which counts as true: {_ADVICE}'
