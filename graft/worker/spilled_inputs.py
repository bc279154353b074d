"""Evaluation of expressions whose variables hold spilled values (`graft.plan.spilled`).

Invariant: no operation ever sees a reference. Whatever an expression may inspect is loaded when its variable is looked
up. A reference survives only in a field that the expression does not select, or where it is merely passed on.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from graft.errors import BudgetExceeded
from graft.expressions.budget import DEFAULT_BUDGET, Budget, Strictness
from graft.expressions.program import Program
from graft.expressions.result_reads import variable_uses
from graft.plan.spilled import INLINE_BYTES, MARK, Read, decode_stored, expand, is_spilled, load

BUDGETS_PER_MIB: Final = 3  # enough to render any input as text

_encode = msgspec.json.Encoder().encode


class InputLoader:
    """The loader for one evaluation. For `gradually`, see `decode_stored`."""

    def __init__(self, read: Read, *, gradually: bool = False) -> None:
        self._read, self._gradually = read, gradually
        self._size = 0  # of the inputs, as JSON

    def evaluate(
        self,
        program: Program,
        lookup: Callable[[str], Any],
        *,
        forwards: bool = False,
        on_large: Callable[[], None] | None = None,
        strictness: Strictness = "strict",
    ) -> Any:
        """Evaluate a program. With `forwards`, the result may contain references.

        The budget grows with inputs above the inline limit. `on_large` is called before a larger budget is used.
        """
        variables: dict[str, Any] = {}

        def loading_lookup(name: str) -> Any:
            if name not in variables:
                value = lookup(name)
                if self._has_references(value):
                    for path, is_forwarded in variable_uses(program.tree, name, forwards):
                        value = self._load_at(value, path, is_forwarded)
                variables[name] = value
            return variables[name]

        scale = 1
        while True:
            try:
                return program(loading_lookup, _scaled_budget(scale), strictness)
            except BudgetExceeded:
                previous, scale = scale, BUDGETS_PER_MIB * self._size // INLINE_BYTES
                if self._size <= INLINE_BYTES or scale <= previous:
                    raise
            if on_large is not None:
                on_large()

    def load(self, value: Any) -> Any:
        """Return a value without any references."""
        return self._decode(load(_encode(value), self._read)) if self._has_references(value) else value

    def open(self, value: Any) -> Any:
        """Return a value that is not itself a reference, although its elements may be."""
        while is_spilled(value):
            value = self._decode(expand(bytes(value), self._read))
        return value

    def _decode(self, data: bytes) -> Any:
        self._size += len(data)
        return decode_stored(data, gradually=self._gradually)

    def _has_references(self, value: Any) -> bool:
        if not isinstance(value, (list, dict)):
            return is_spilled(value)
        try:
            data = _encode(value)  # far quicker than a traversal
        except (TypeError, ValueError):  # not a stored value
            return False
        self._size += len(data)
        return MARK in data

    def _load_at(self, value: Any, path: tuple[Any, ...], is_forwarded: bool) -> Any:
        if not path:
            return value if is_forwarded else self.load(value)
        value, key = self.open(value), path[0]
        is_element = isinstance(value, list) and type(key) is int and -len(value) <= key < len(value)
        if not (is_element or (isinstance(value, dict) and key in value)):
            return self.load(value)
        value = value.copy()
        value[key] = self._load_at(value[key], path[1:], is_forwarded)
        return value


def _scaled_budget(scale: int) -> Budget:
    return Budget(scale * DEFAULT_BUDGET.max_operations, scale * DEFAULT_BUDGET.max_bytes)
