"""Compilation of trees to closures, with constant folding.

The form compilers call back into `Compiler`, so they are injected to avoid an import cycle.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from graft.errors import ExpressionError
from graft.expressions.budget import Budget, Meter
from graft.expressions.conditions import FALSE_WORDS
from graft.expressions.trees import Tree, brief

Run = Callable[[Meter], Any]

FOLDING_BUDGET = Budget(max_operations=10_000, max_bytes=64 * 1024)
"""The budget for folding one subexpression. More expensive ones are evaluated at run time."""

FAILURES = (ExpressionError, ArithmeticError, TypeError, ValueError, LookupError)
"""The exceptions reported as expression errors. MemoryError and RecursionError propagate."""


def with_location(error: BaseException, tree: Tree) -> ExpressionError:
    """Attach the failing subexpression to an error, unless it already has one."""
    if not isinstance(error, ExpressionError):
        return ExpressionError(f"{error} in `{brief(tree)}`", where=brief(tree))
    if error.where is not None:
        return error
    return type(error)(f"{error.message} in `{brief(tree)}`", where=brief(tree), hint=error.hint)


class Compiler:
    """The compiler state for one tree. `forms` maps each tree head to its compile function."""

    def __init__(self, forms: Mapping[str, CompileForm]) -> None:
        self.forms = forms
        self.slots = 0
        self.names: dict[str, int] = {}  # comprehension variable in scope -> its slot
        self.looked_up: dict[str, int] = {}  # every other variable -> its slot
        self.reads = 0  # variables and comprehension variables read so far
        self.false_words = FALSE_WORDS  # the text that a truth test refuses at this point of the tree

    def compile(self, tree: Tree) -> Run:
        """Compile a tree, folding it to a constant if it reads no variables."""
        before = self.reads
        run: Run = self.forms[tree[0]](self, tree)
        if self.reads == before and tree[0] != "const":
            return _fold(run, self.slots)
        return run

    def bind(self, names: tuple[str, ...]) -> tuple[int, ...]:
        """Allocate slots for comprehension variables and bring them into scope."""
        slots = tuple(range(self.slots, self.slots + len(names)))
        self.slots += len(names)
        self.names = self.names | dict(zip(names, slots, strict=True))
        return slots


CompileForm = Callable[[Compiler, Tree], Run]


def _no_lookup(name: str) -> Any:
    raise AssertionError(f"a constant part reads {name}")


def _fold(run: Run, slots: int) -> Run:
    """Fold a closure to a constant. Leave it unchanged if it fails or exceeds the folding budget."""
    folding = Meter(_no_lookup, FOLDING_BUDGET, slots)
    try:
        value = run(folding)
        Meter(_no_lookup, FOLDING_BUDGET, 0).visit(value)
    except FAILURES:
        return run
    return run if folding.has_tags else lambda meter: value
