"""Differential tests against Python, of which expressions are a subset.

The trees exclude f-strings, which format values as JSON, and iteration over records or strings.
"""

from __future__ import annotations

import warnings
from typing import Any

import pytest
from hypothesis import assume

from graft.errors import BudgetExceeded, ExpressionError
from graft.expressions import Tree, compile_tree, render, walk
from graft.expressions.budget import Strictness
from tests.support.matrices import sampled
from tests.support.trees import as_json, environments, trees

OURS = frozenset({"str", "json", "hash", "default", "column", "count", "join", "dict", "format", "fmt"})
"""Functions and forms that are missing or different in Python."""

LIMITS = (
    "not a finite number",
    "not a real number",
    "more than",
    "expected a list, got",
    "is null",
    "keys of a",
    "a `default=",
)


class Record(dict[str, Any]):
    def __getattr__(self, name: str) -> Any:
        return self[name]


def python_value(value: Any) -> Any:
    if isinstance(value, dict):
        return Record({name: python_value(child) for name, child in value.items()})
    return [python_value(element) for element in value] if isinstance(value, list) else value


def python_names(environment: dict[str, Any]) -> dict[str, Any]:
    names: dict[str, Any] = {"null": None, "true": True, "false": False, "__builtins__": {}}
    for name, value in environment.items():
        first, _, field = name.partition(".")
        if field:
            names.setdefault(first, Record())[field] = python_value(value)
            names.setdefault("nodes", Record())[first] = names[first]
        else:
            names[name] = python_value(value)
    functions = (len, min, max, sum, sorted, abs, round, any, all, int, float, bool, list)
    names |= {function.__name__: function for function in functions}
    return names | {
        "range": lambda *bounds: list(range(*bounds)),
        "lower": str.lower,
        "upper": str.upper,
        "strip": str.strip,
        "replace": str.replace,
        "split": str.split,
        "keys": lambda record: list(record.keys()),
        "values": lambda record: list(record.values()),
    }


@pytest.mark.slow
@sampled(200, trees(), environments())
def test_results_match_python(tree: Tree, environment: dict[str, Any]) -> None:
    used = {node[1] if node[0] == "call" else node[0] for node in walk(tree)}
    reads = {node[1] for node in walk(tree) if node[0] == "var"}
    assume(not used & OURS and "gone.out" not in reads)
    text = render(tree)
    expected: str | Exception
    value: str | ExpressionError
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # such as for `2.5[0]` in an unreachable branch
            expected = as_json(eval(text, python_names(environment)))
    except Exception as error:
        expected = error
    # In Python, a later `for item in …` shadows `item` in the whole comprehension; here, only from that point.
    assume(not (isinstance(expected, NameError) and "not associated with a value" in str(expected)))
    # `x.note == null` is the documented test for an absent field, where Python raises.
    assume(not (isinstance(expected, AttributeError | KeyError) and ("== null" in text or "!= null" in text)))
    try:
        value = as_json(compile_tree(tree)(environment.__getitem__, strictness=Strictness.LENIENT))
    except BudgetExceeded:
        raise
    except ExpressionError as error:
        value = error
    if isinstance(value, ExpressionError):
        assume("no fields: `count`" not in value.message)  # Python finds the method of a string or a list.
        limited = any(limit in value.message for limit in LIMITS)
        assert isinstance(expected, Exception) or limited, (text, expected, value)
    else:
        assert value == expected, text
