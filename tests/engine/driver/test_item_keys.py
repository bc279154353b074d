"""Evaluation and validation of `each_key`."""

from __future__ import annotations

from typing import Any

import pytest

from graft.engine.driver.state.evaluation import item_keys
from graft.errors import AbsentValue, ExpressionError
from graft.expressions import compile_tree
from graft.expressions.budget import Strictness

ITEM = ("var", "item")


def outside(name: str) -> Any:
    if name != "params":
        raise AbsentValue(f"there is no {name} here")
    return {"prefix": "p"}


def keys(items: Any, tree: Any = ITEM) -> list[str]:
    return item_keys(items, "item", compile_tree(tree), outside, Strictness.STRICT)


def test_key_is_string_or_integer() -> None:
    assert keys(["a", 0, -3]) == ["a", "0", "-3"]
    assert keys({"x": 1, "y": 2}, ("var", "index")) == ["x", "y"]
    assert keys([5, 6], ("var", "index")) == ["0", "1"]
    assert keys([], ITEM) == []
    prefix = ("attr", ("var", "params"), "prefix")
    assert keys(["a", "b"], ("binary", "+", prefix, ITEM)) == ["pa", "pb"]


@pytest.mark.parametrize("bad", ["", None, True, 1.5, [1], {"a": 1}])
def test_invalid_key_is_rejected(bad: Any) -> None:
    with pytest.raises(ExpressionError, match="for item 1: expected a non-empty string or an integer"):
        keys(["a", bad])


def test_duplicate_key_error_names_both_items() -> None:
    with pytest.raises(ExpressionError, match='returned "7" for two items: 0 and 2'):
        keys([7, 8, "7"])
    with pytest.raises(ExpressionError, match='returned "a" for two items: x and y'):
        keys({"x": "a", "y": "a"})
