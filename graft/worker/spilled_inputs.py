"""Evaluation of expressions whose variables hold spilled values (`graft.plan.spilled`).

Invariant: no operation ever sees a reference. Whatever an expression may inspect is loaded when its variable is looked
up. A reference survives only in a field that the expression does not select, or where it is merely passed on.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import partial
from typing import Any, Final

import msgspec

from graft.errors import BudgetExceeded
from graft.expressions.budget import DEFAULT_BUDGET, Budget, Strictness
from graft.expressions.program import Program
from graft.expressions.result_reads import variable_uses
from graft.expressions.selection import JsonCache, StoredJson, reads_of, select_variable
from graft.plan.parts import Part, Selection, pick
from graft.plan.spilled import INLINE_BYTES, MARK, MAX_EVALUATED_BYTES, Read, decode_stored, expand, is_spilled, load
from graft.plan.tags import TAG

BUDGETS_PER_MIB: Final = 3  # enough to render any input as text
MIN_SHARED_BYTES: Final = 16 << 10

_encode = msgspec.json.Encoder().encode
_recent_blobs = JsonCache(MAX_EVALUATED_BYTES)


class InputLoader:
    """The loader for one evaluation. For `gradually`, see `decode_stored`.

    Loaders with the same `owner` may read the same blobs, and share those from which they select. `on_shared` receives
    the size of each that is therefore not read again.
    """

    def __init__(
        self,
        read: Read,
        *,
        gradually: bool = False,
        owner: Hashable = None,
        on_shared: Callable[[int], object] = lambda size: None,
    ) -> None:
        self._read = read
        self._gradually = gradually
        self._owner = owner
        self._on_shared = on_shared
        self._size = 0  # of the inputs, as JSON

    def evaluate(
        self,
        program: Program,
        lookup: Callable[[str], Any],
        *,
        source: Callable[[str], Any] | None = None,
        forwards: bool = False,
        on_large: Callable[[], None] | None = None,
        strictness: Strictness = Strictness.STRICT,
    ) -> Any:
        """Evaluate a program. With `forwards`, the result may contain references.

        The budget grows with inputs above the inline limit. `on_large` is called before a larger budget is used.
        For `source`, see `selecting`.
        """
        variables: dict[str, Any] = {}
        evaluate_key = partial(
            self.evaluate, lookup=lookup, source=source, on_large=on_large, strictness=Strictness.LENIENT
        )

        def loading_lookup(name: str) -> Any:
            if name not in variables:
                selection = reads_of(program.tree).selection(name, evaluate_key)
                value = lookup(name) if selection is None else select_variable(source or lookup, name, selection)
                if self._has_references(value):
                    value = self._select_spilled(value, selection)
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
        if type(value) is Part:
            return Part({key: self.load(entry) for key, entry in value.items()}, value.length, value.is_list)
        return self._decode(load(_encode(value), self._read)) if self._has_references(value) else value

    def open(self, value: Any) -> Any:
        """Return a value that is not itself a reference, although its elements may be."""
        while is_spilled(value):
            value = self._decode(expand(bytes(value), self._read))
        return value

    def _select_spilled(self, value: Any, selection: Selection) -> Any:
        """Replace the references from which something is selected with those parts."""
        if selection is None:
            return value
        while is_spilled(value):
            value = self._parse(bytes(value)).select(selection, gradually=self._gradually)
        if type(value) is Part:
            entries = {key: self._select_spilled(entry, selection.get(key)) for key, entry in value.items()}
            return Part(entries, value.length, value.is_list)
        is_container = type(value) is list or (type(value) is dict and TAG not in value)
        part = pick(value, selection, self._select_spilled) if is_container else None
        return value if part is None else part

    def _parse(self, reference: bytes) -> StoredJson:
        key = (self._owner, reference)
        if (content := _recent_blobs.get(key)) is not None:
            self._on_shared(len(content.data))
        else:
            data = expand(reference, self._read)
            is_shared = self._owner is not None and len(data) >= MIN_SHARED_BYTES
            content = _recent_blobs.put(key, data) if is_shared else StoredJson(data)
        self._size += len(content.data)
        return content

    def _decode(self, data: bytes) -> Any:
        self._size += len(data)
        return decode_stored(data, gradually=self._gradually)

    def _has_references(self, value: Any) -> bool:
        if not isinstance(value, (list, dict)):
            return is_spilled(value)
        try:
            data = _encode(value)  # far quicker than a traversal
        except TypeError, ValueError:  # not a stored value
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
