"""Compilation of list and dict comprehensions.

A loop is charged up front for its item count times the size of its body, which avoids per-item accounting.
Comprehensions are eager, even inside `any` and `all`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from graft.errors import ExpressionError
from graft.expressions.budget import Meter
from graft.expressions.compiler import Compiler, Run, with_location
from graft.expressions.conditions import FALSE_IN_FILTERS, holds
from graft.expressions.operators import iterate
from graft.expressions.trees import Tree, walk
from graft.expressions.typed_operands import stored
from graft.plan.tags import view
from graft.plan.types import kind

Emit = Callable[[Meter, Any], None]
"""A function that evaluates the current element and adds it to the result."""

ITEM_BYTES = 40  # a list entry and a small value
PAIR_BYTES = 140  # a dict entry, a short key and a small value


def compile_list(compiler: Compiler, tree: Tree) -> Run:
    _, element, generators = tree

    def emitter() -> Emit:
        run = compiler.compile(element)
        return lambda meter, result: result.append(run(meter))

    loop = _compile(compiler, tree, generators, emitter, ITEM_BYTES)

    def build(meter: Meter) -> list[Any]:
        result: list[Any] = []
        loop(meter, result)
        return result

    return build


def compile_dict(compiler: Compiler, tree: Tree) -> Run:
    _, key, value, generators = tree

    def emitter() -> Emit:
        name_of, run = compiler.compile(key), compiler.compile(value)

        def emit(meter: Meter, result: Any) -> None:
            name = view(name_of(meter))
            if type(name) is not str:
                raise with_location(ExpressionError(f"table keys must be strings, got {kind(name)}"), key)
            result[name] = run(meter)

        return emit

    loop = _compile(compiler, tree, generators, emitter, PAIR_BYTES)

    def build(meter: Meter) -> Any:
        result: dict[str, Any] = {}
        loop(meter, result)
        return stored(meter, result)

    return build


def _compile(
    compiler: Compiler, tree: Tree, generators: tuple[Any, ...], emitter: Callable[[], Emit], item_bytes: int
) -> Emit:
    """Compile nested loops around a body, which `emitter` compiles once the variables are in scope."""
    if not generators:
        raise ValueError("a comprehension without a loop")
    scope = compiler.names
    parts = []
    for names, items, conditions in generators:
        run_items = compiler.compile(items)
        slots = compiler.bind(names)
        parts.append((slots, items, run_items, [(_compile_filter(compiler, test), test) for test in conditions]))
    body = emitter()
    compiler.names = scope
    # Overestimate: charge each loop for the whole comprehension.
    operations = 2 + sum(1 for _ in walk(tree))
    for slots, items, run_items, conditions in reversed(parts):
        body = _loop(slots, items, run_items, conditions, body, operations, item_bytes)
    return body


def _compile_filter(compiler: Compiler, condition: Tree) -> Run:
    """Compile a filter. Its operands test data too, as in `if line and not starts_with(line, '#')`."""
    outer = compiler.false_words
    compiler.false_words = FALSE_IN_FILTERS
    run = compiler.compile(condition)
    compiler.false_words = outer
    return run


def _loop(
    slots: tuple[int, ...],
    items: Tree,
    run_items: Run,
    conditions: list[tuple[Run, Tree]],
    body: Emit,
    operations: int,
    size: int,
) -> Emit:
    single = slots[0] if len(slots) == 1 else None
    if not slots:
        raise ValueError("a loop without a variable")

    def loop(meter: Meter, result: Any) -> None:
        values = run_items(meter)
        try:
            values = iterate(view(values))
            meter.spend(operations * len(values), size * len(values))
        except ExpressionError as error:
            raise with_location(error, items) from None
        variables = meter.slots
        for item in values:
            if single is not None:
                variables[single] = item
            else:
                _unpack(variables, slots, view(item), items)
            for condition, tree in conditions:
                if not holds(meter.strictness, condition(meter), tree, FALSE_IN_FILTERS):
                    break
            else:
                body(meter, result)
                if meter.size < 0:
                    raise with_location(meter.exceeded(), items)

    return loop


def _unpack(variables: list[Any], slots: tuple[int, ...], item: Any, items: Tree) -> None:
    if type(item) is not list or len(item) != len(slots):
        got = f"a list of {len(item)}" if type(item) is list else kind(item)
        raise with_location(ExpressionError(f"expected a list of {len(slots)} to unpack, got {got}"), items)
    for slot, value in zip(slots, item, strict=True):
        variables[slot] = value
